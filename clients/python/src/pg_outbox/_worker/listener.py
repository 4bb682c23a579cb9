"""Wakes a worker when its queue gets messages. Nothing here is an error, because the worker also polls."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NoReturn

from .._core import sql
from .._core.telemetry import logger
from .._driver.connection import DEADLINE, Connection, Connections
from .._driver.control import Control
from .._driver.driver import Driver
from .._driver.transaction import Transaction

# The server ends the session of a listener that has not called for 30 seconds.
_RENEW_AFTER = 10.0
_FIRST_RETRY_AFTER = 0.5


class Listener:
    def __init__(
        self,
        queue: str,
        connections: Connections,
        control: Control,
        source: Callable[[], Awaitable[Transaction]] | str,
        wake: Callable[[], None],
    ) -> None:
        """The source is the queue's own way to connect, or a URL. Any thread must be able to call wake()."""
        self.is_listening = False
        self._queue = queue
        self._connections = connections
        self._control = control
        self._source = source
        self._wake = wake
        self._retry_after = _FIRST_RETRY_AFTER

    async def run(self, is_receiving: asyncio.Event) -> NoReturn:
        """It connects only while receive() works, so that a missing queue does not fill the server's log."""
        while True:
            await is_receiving.wait()
            try:
                if await self._may_listen():
                    await self._listen()
            except Exception:
                logger.debug('the worker of queue "%s" cannot listen, and polls', self._queue, exc_info=True)
            self._tune(is_listening=False)
            await asyncio.sleep(self._retry_after)
            self._retry_after = min(2 * self._retry_after, _RENEW_AFTER)

    async def _may_listen(self) -> bool:
        """Under a limit of connections, a listener could take the last one from a handler."""
        if not await self._control.ask(sql.can_call("listen(text, bigint)")):
            return False
        return isinstance(self._source, str) or not await self._control.ask(sql.HAS_CONNECTION_LIMIT)

    async def _listen(self) -> None:
        """Returns or raises when the connection is of no more use, as behind a pooler."""
        connection: Connection[Transaction | Driver] = self._connections.open(self._connect)
        try:
            await connection.call(lambda client: _driver_of(client).use_autocommit())
            while channel := await connection.call(self._renew):
                self._retry_after = _FIRST_RETRY_AFTER
                self._tune(is_listening=True)
                await self._watch(connection, channel)
        finally:
            self._connections.close(connection)

    async def _connect(self) -> Transaction | Driver:
        if not isinstance(self._source, str):
            return await self._source()
        assert self._control.driver_class
        driver = await self._control.driver_class.connect(self._source)
        driver.own()
        return driver

    async def _renew(self, client: Transaction | Driver) -> str | None:
        driver = _driver_of(client)
        channel: str | None = (await driver.fetch(sql.listen(self._queue, driver.pid())))[0][0]
        return channel

    async def _watch(self, connection: Connection[Transaction | Driver], channel: str) -> None:
        await connection.call(
            lambda client: _driver_of(client).watch(channel, _RENEW_AFTER, self._wake), _RENEW_AFTER + DEADLINE
        )

    def _tune(self, *, is_listening: bool) -> None:
        """A message may have come while nobody listened, and a worker that has lost its channel polls more often."""
        if is_listening != self.is_listening:
            self.is_listening = is_listening
            self._wake()


def _driver_of(client: Transaction | Driver) -> Driver:
    return client.driver if isinstance(client, Transaction) else client
