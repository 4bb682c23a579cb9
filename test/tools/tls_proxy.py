"""A proxy that ends TLS in front of PostgreSQL, and fills records of 16 kB.
PostgreSQL's own have at most 8 kB.

Usage: python3 tls_proxy.py CERTIFICATE KEY SOCKET_OF_THE_SERVER

It prints its port, and ends when its standard input is closed.
The server must ask for no password.
"""

import socket
import ssl
import sys
import threading

READY_FOR_QUERY = b"Z\0\0\0\5I"
SYNC = b"S\0\0\0\4"


def receive_until(peer, end):
    data = b""
    while not data.endswith(end):
        more = peer.recv(65536)
        if not more:
            raise ConnectionResetError
        data += more
    return data


def serve(plain, context, path):
    plain.recv(8, socket.MSG_WAITALL)  # SSLRequest
    plain.sendall(b"S")
    client = context.wrap_socket(plain, server_side=True)
    with client, socket.socket(socket.AF_UNIX) as server:
        server.connect(path)
        server.sendall(client.recv(65536))  # StartupMessage
        while True:
            client.sendall(receive_until(server, READY_FOR_QUERY))
            server.sendall(receive_until(client, SYNC))


def accept(listener, context, path):
    while True:
        try:
            serve(listener.accept()[0], context, path)
        except OSError:
            pass  # One side has closed its connection.


def main(certificate, key, path):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    listener = socket.create_server(("127.0.0.1", 0))
    print(listener.getsockname()[1], flush=True)
    arguments = (listener, context, path)
    threading.Thread(target=accept, args=arguments, daemon=True).start()
    sys.stdin.read()


main(*sys.argv[1:])
