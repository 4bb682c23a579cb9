"""Answers a container's probes over HTTP. It runs in the workers' event loop, so a blocked loop gives no answer."""

import asyncio
from collections.abc import Sequence
from http import HTTPStatus
from typing import cast

from .worker import Worker

_LONGEST_REQUEST = 8192
_SECONDS_FOR_REQUEST = 5.0


async def serve_probes(workers: Sequence[Worker], address: str) -> asyncio.Server:
    """The caller must close the server. It raises ValueError or OSError for an address that cannot be used."""
    host, _, port = address.rpartition(":")
    if not (host and port.isdecimal() and 0 < int(port) < 65536):
        raise ValueError("it must have a host and a port, such as 0.0.0.0:8080")
    return await asyncio.get_running_loop().create_server(lambda: _Probe(workers), host.strip("[]"), int(port))


class _Probe(asyncio.Protocol):
    """One connection, which gets one answer."""

    def __init__(self, workers: Sequence[Worker]) -> None:
        self._workers = workers
        self._request = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._deadline = asyncio.get_running_loop().call_later(_SECONDS_FOR_REQUEST, self._transport.abort)

    def connection_lost(self, error: Exception | None) -> None:
        self._deadline.cancel()

    def data_received(self, data: bytes) -> None:
        """It waits for all headers, because closing a socket with unread data resets the connection."""
        self._request += data
        if b"\r\n\r\n" in self._request:
            status = self._status()
            head = f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            self._transport.write(head.encode())
            self._transport.close()
        elif len(self._request) > _LONGEST_REQUEST:
            self._transport.abort()

    def _status(self) -> HTTPStatus:
        match self._request.partition(b"?")[0].split(maxsplit=2)[1:2]:
            case [b"/livez"]:
                is_well = all(worker.is_alive for worker in self._workers)
            case [b"/readyz"]:
                is_well = all(worker.is_ready for worker in self._workers)
            case _:
                return HTTPStatus.NOT_FOUND
        return HTTPStatus.OK if is_well else HTTPStatus.SERVICE_UNAVAILABLE
