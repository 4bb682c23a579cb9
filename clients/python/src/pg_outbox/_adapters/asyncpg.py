"""The driver asyncpg."""

import asyncio
import inspect
from collections.abc import Callable, Set
from contextlib import suppress
from functools import partial
from typing import Any, Self

import asyncpg

from .._core import telemetry
from .._core.sql import Statement
from .._driver.driver import Driver, Rows


class Asyncpg(Driver):
    _watched: Set[str] = frozenset()

    @classmethod
    async def connect(cls, url: str) -> Self:
        return cls(await asyncpg.connect(url, statement_cache_size=0))

    async def execute(self, sql: str) -> None:
        await self.connection.execute(sql)

    async def fetch(self, statement: Statement) -> Rows:
        fetch = self.connection.fetch
        if telemetry.is_untraced():
            # OpenTelemetry's instrumentation wraps this method, and cannot be suppressed like those of other drivers.
            fetch = partial(inspect.unwrap(asyncpg.Connection.fetch), self.connection)
        return list(await fetch(statement.with_placeholders("${}"), *statement.values))

    async def commit(self) -> None:
        if self.is_in_transaction():
            await self.execute("COMMIT")

    async def use_autocommit(self) -> None:
        await self.commit()

    async def watch(self, channels: Set[str], seconds: float, on_notification: Callable[[str], None]) -> None:
        for channel in channels - self._watched:
            await self.connection.add_listener(channel, lambda *details: on_notification(details[2]))
            self._watched |= {channel}
            # asyncpg has dropped the notifications that came before it had a callback.
            on_notification(channel)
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
