"""The driver asyncpg."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Self

import asyncpg

from .._core.sql import Statement
from .._driver.driver import Driver, Rows


class Asyncpg(Driver):
    _is_watching = False

    @classmethod
    async def connect(cls, url: str) -> Self:
        return cls(await asyncpg.connect(url, statement_cache_size=0))

    async def execute(self, sql: str) -> None:
        await self.connection.execute(sql)

    async def fetch(self, statement: Statement) -> Rows:
        return list(await self.connection.fetch(statement.with_placeholders("${}"), *statement.values))

    async def use_autocommit(self) -> None:
        if self.is_in_transaction():
            await self.execute("COMMIT")

    async def watch(self, channel: str, seconds: float, on_notification: Callable[[], None]) -> None:
        if not self._is_watching:
            await self.connection.add_listener(channel, lambda *_: on_notification())
            self._is_watching = True
            # asyncpg has dropped the notifications that came before it had a callback.
            on_notification()
            return
        lost = asyncio.Event()

        def on_lost(_: Any) -> None:
            lost.set()

        self.connection.add_termination_listener(on_lost)
        try:
            with suppress(TimeoutError):
                await asyncio.wait_for(lost.wait(), 0 if self.connection.is_closed() else seconds)
        finally:
            self.connection.remove_termination_listener(on_lost)

    def is_in_transaction(self) -> bool:
        return not self.connection.is_closed() and bool(self.connection.is_in_transaction())

    def pid(self) -> int:
        return int(self.connection.get_server_pid())

    def _fileno(self) -> int:
        return int(self.connection._transport.get_extra_info("socket").fileno())

    async def _close(self) -> None:
        self.connection.terminate()
