"""What the library needs from a driver's connection. Django and SQLAlchemy have one of these beneath them."""

import os
import socket
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence, Set
from contextlib import suppress
from typing import Any, Self

from .._core.sql import Statement

Rows = Sequence[Sequence[Any]]

# The kernel gives a connection up after 20 seconds without a sign of the server.
_TCP_OPTIONS = {"TCP_KEEPIDLE": 8, "TCP_KEEPINTVL": 4, "TCP_KEEPCNT": 3, "TCP_USER_TIMEOUT": 20_000}


class Driver(ABC):
    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._socket: socket.socket | None = None
        self._socket_lock = threading.Lock()

    @classmethod
    @abstractmethod
    async def connect(cls, url: str) -> Self: ...

    @abstractmethod
    async def execute(self, sql: str) -> None:
        """Sends one or more statements without parameters, in one round trip."""

    @abstractmethod
    async def fetch(self, statement: Statement) -> Rows: ...

    @abstractmethod
    async def commit(self) -> None:
        """Commits with the driver's own call, if there is a transaction."""

    @abstractmethod
    async def use_autocommit(self) -> None:
        """Commits what the application has sent on connecting. From then on, the driver sends no BEGIN by itself."""

    @abstractmethod
    async def watch(self, channels: Set[str], seconds: float, on_notification: Callable[[str], None]) -> None:
        """Reports the channel of each notification for this time. It returns or raises earlier after a disconnect."""

    @abstractmethod
    def is_in_transaction(self) -> bool:
        """It is also true for a failed transaction, and false for a lost connection."""

    @abstractmethod
    def pid(self) -> int:
        """Returns the process id that the driver got when it connected."""

    @abstractmethod
    def _fileno(self) -> int: ...

    @abstractmethod
    async def _close(self) -> None:
        """Closes the connection, unless that would wait for a statement or harm it."""

    def check_version(self) -> None:  # noqa: B027
        """Raises if the installed driver is too old for a worker."""

    async def roll_back(self) -> None:
        await self.execute("ROLLBACK")

    def is_busy(self) -> bool:
        """Returns whether another statement would have to wait, for example for the end of a stream of rows."""
        return False

    def begin_command(self) -> str:
        return "BEGIN"

    def own(self) -> None:
        """Call it once for a worker's connection. With a socket of its own, sever() never hits a reused number."""
        self._socket = socket.socket(fileno=os.dup(self._fileno()))
        if self._socket.family not in (socket.AF_INET, socket.AF_INET6):
            return
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _TCP_OPTIONS.items():
            with suppress(AttributeError, OSError):
                self._socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)

    def sever(self) -> None:
        """Cuts the connection at once. Any thread may call it, even while another waits in the driver."""
        with self._socket_lock:
            if self._socket:
                with suppress(OSError):
                    self._socket.shutdown(socket.SHUT_RDWR)
                self._socket.close()
                self._socket = None

    async def close(self) -> None:
        """It sends no ROLLBACK, so that nothing which still runs can write behind one."""
        try:
            with suppress(Exception):
                await self._close()
        finally:
            self.sever()
