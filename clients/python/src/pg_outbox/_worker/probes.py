"""Answers a container's probes over HTTP. It runs in the workers' event loop, so a blocked loop gives no answer."""

import asyncio
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus

from .worker import Worker

_LONGEST_REQUEST = 8192
_SECONDS_FOR_REQUEST = 5.0


async def serve_probes(workers: Sequence[Worker], address: str) -> asyncio.Server:
    """The caller must close the server. It raises ValueError or OSError for an address that cannot be used."""
    host, _, port = address.rpartition(":")
    if not (host and port.isdecimal() and 0 < int(port) < 65536):
        raise ValueError("it must have a host and a port, such as 0.0.0.0:8080")
    return await asyncio.start_server(partial(_answer, workers), host.strip("[]"), int(port), limit=_LONGEST_REQUEST)


async def _answer(workers: Sequence[Worker], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """It waits for all headers, because closing a socket with unread data resets the connection."""
    with closing(writer), suppress(OSError, EOFError, asyncio.LimitOverrunError):
        request = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), _SECONDS_FOR_REQUEST)
        status = _status(workers, request)
        head = f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        writer.write(head.encode())


def _status(workers: Sequence[Worker], request: bytes) -> HTTPStatus:
    match request.partition(b"?")[0].split(maxsplit=2)[1:2]:
        case [b"/livez"]:
            is_well = all(worker.is_alive for worker in workers)
        case [b"/readyz"]:
            is_well = all(worker.is_ready for worker in workers)
        case _:
            return HTTPStatus.NOT_FOUND
    return HTTPStatus.OK if is_well else HTTPStatus.SERVICE_UNAVAILABLE
