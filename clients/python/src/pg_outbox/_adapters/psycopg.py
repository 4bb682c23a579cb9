"""The driver psycopg 3. The library's cursors ignore the application's factories, and prepare nothing."""

from collections.abc import Callable, Set
from typing import Any, Self

import psycopg
from psycopg import AsyncConnection, AsyncCursor, Connection, Cursor
from psycopg.errors import error_from_result
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.rows import tuple_row

from .._core.errors import Unusable
from .._core.sql import Statement
from .._driver.driver import Driver, Rows

_OUTSIDE = (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)
_SUCCESS = (ExecStatus.COMMAND_OK, ExecStatus.TUPLES_OK)


class _Base(Driver):
    def check_version(self) -> None:
        # This name came with 3.2, like the timeout of notifies(). A frozen application has no true __version__.
        if not hasattr(psycopg, "capabilities"):
            raise Unusable("this psycopg is too old for a worker. Install psycopg 3.2.4 or newer.")

    def is_in_transaction(self) -> bool:
        return self.connection.pgconn.transaction_status not in _OUTSIDE

    def is_busy(self) -> bool:
        return bool(self.connection.lock.locked())

    def pid(self) -> int:
        return int(self.connection.info.backend_pid)

    def begin_command(self) -> str:
        level = self.connection.isolation_level
        return f"BEGIN ISOLATION LEVEL {level.name.replace('_', ' ')}" if level else "BEGIN"

    def _fileno(self) -> int:
        return int(self.connection.fileno())


class Psycopg(_Base):
    def __init__(self, connection: Connection[Any]) -> None:
        super().__init__(connection)
        self._cursor = Cursor(connection, row_factory=tuple_row)

    @classmethod
    async def connect(cls, url: str) -> Self:
        return cls(Connection.connect(url))

    async def execute(self, sql: str) -> None:
        if not (self.connection.autocommit or self.is_in_transaction()):
            sql = f"{self.begin_command()}; {sql}"
        # A cursor would hand the interpreter's lock to other threads several times for each statement.
        command = sql.encode() if sql.isascii() else sql.encode(self.connection.info.encoding)
        with self.connection.lock:
            result = self.connection.pgconn.exec_(command)
        if result.status not in _SUCCESS:
            raise error_from_result(result, self.connection.info.encoding)

    async def fetch(self, statement: Statement) -> Rows:
        return self._cursor.execute(statement.with_placeholders("%s"), statement.values, prepare=False).fetchall()

    async def commit(self) -> None:
        self.connection.commit()

    async def roll_back(self) -> None:
        """psycopg then forgets its prepared statements, which a migration may have outdated."""
        self.connection.rollback()

    async def use_autocommit(self) -> None:
        await self.commit()
        self.connection.autocommit = True

    async def watch(self, channels: Set[str], seconds: float, on_notification: Callable[[str], None]) -> None:
        for notification in self.connection.notifies(timeout=seconds):
            on_notification(notification.channel)

    async def _close(self) -> None:
        # Closing under a running statement frees memory that is in use. Then the garbage collector has to close it.
        if self.connection.lock.acquire(blocking=False):
            try:
                self.connection.close()
            finally:
                self.connection.lock.release()


class AsyncPsycopg(_Base):
    def __init__(self, connection: AsyncConnection[Any]) -> None:
        super().__init__(connection)
        self._cursor = AsyncCursor(connection, row_factory=tuple_row)

    @classmethod
    async def connect(cls, url: str) -> Self:
        return cls(await AsyncConnection.connect(url))

    async def execute(self, sql: str) -> None:
        await self._cursor.execute(sql, prepare=False)

    async def fetch(self, statement: Statement) -> Rows:
        await self._cursor.execute(statement.with_placeholders("%s"), statement.values, prepare=False)
        return await self._cursor.fetchall()

    async def commit(self) -> None:
        await self.connection.commit()

    async def roll_back(self) -> None:
        await self.connection.rollback()

    async def use_autocommit(self) -> None:
        await self.commit()
        await self.connection.set_autocommit(True)

    async def watch(self, channels: Set[str], seconds: float, on_notification: Callable[[str], None]) -> None:
        async for notification in self.connection.notifies(timeout=seconds):
            on_notification(notification.channel)

    async def _close(self) -> None:
        # A running statement has registered the socket's number with the event loop, so the number must stay in use.
        if not self.connection.lock.locked():
            await self.connection.close()
