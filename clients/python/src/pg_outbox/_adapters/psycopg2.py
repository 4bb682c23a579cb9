"""The driver psycopg2, which Django and SQLAlchemy can have beneath them."""

import selectors
import time
from collections.abc import Callable, Set
from typing import Self

import psycopg2
from psycopg2 import extensions

from .._core.sql import Statement
from .._driver.driver import Driver, Rows

_OUTSIDE = (extensions.TRANSACTION_STATUS_IDLE, extensions.TRANSACTION_STATUS_UNKNOWN)


class Psycopg2(Driver):
    @classmethod
    async def connect(cls, url: str) -> Self:
        return cls(psycopg2.connect(url))

    async def execute(self, sql: str) -> None:
        with self.connection.cursor(cursor_factory=extensions.cursor) as cursor:
            cursor.execute(sql)

    async def fetch(self, statement: Statement) -> Rows:
        with self.connection.cursor(cursor_factory=extensions.cursor) as cursor:
            cursor.execute(statement.with_placeholders("%s"), statement.values)
            return list(cursor)

    async def commit(self) -> None:
        self.connection.commit()

    async def use_autocommit(self) -> None:
        await self.commit()
        self.connection.autocommit = True

    async def watch(self, channels: Set[str], seconds: float, on_notification: Callable[[str], None]) -> None:
        end = time.monotonic() + seconds
        with selectors.DefaultSelector() as selector:
            selector.register(self._fileno(), selectors.EVENT_READ)
            while (left := end - time.monotonic()) > 0:
                self.connection.poll()
                while self.connection.notifies:
                    on_notification(self.connection.notifies.pop().channel)
                selector.select(left)

    def is_in_transaction(self) -> bool:
        return self.connection.info.transaction_status not in _OUTSIDE

    def pid(self) -> int:
        return int(self.connection.info.backend_pid)

    def _fileno(self) -> int:
        return int(self.connection.fileno())

    async def _close(self) -> None:
        # close() waits for a running statement.
        if self.connection.info.transaction_status == extensions.TRANSACTION_STATUS_ACTIVE:
            self.sever()
        self.connection.close()
