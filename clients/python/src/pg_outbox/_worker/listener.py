"""Wakes a worker when its queue gets messages. Nothing here is an error, because the worker also polls.

The workers of an event loop share one connection for each database and role. One listener holds it for all of them,
and the others wait for their turn, which comes when that connection is lost or its worker stops.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from functools import partial

from .._core import sql
from .._core.errors import sqlstate_of
from .._core.telemetry import logger
from .._driver.connection import DEADLINE, Connection, Connections
from .._driver.control import Control
from .._driver.driver import Driver
from .._driver.transaction import Transaction

# The server ends the session of a listener that has not called for 30 seconds.
_RENEW_AFTER = 10.0
_FIRST_RETRY_AFTER = 0.5
# A thread's wait cannot be interrupted, so it looks this often for new members.
_WATCH_FOR = 1.0
# This class of SQLSTATE includes a missing queue or privilege.
_REFUSED = "42"

_Client = Transaction | Driver


class _Group:
    """The listeners that share a connection."""

    def __init__(self) -> None:
        self.members: tuple[Listener, ...] = ()
        """A thread reads it, so it is replaced and never changed."""
        self.turn = asyncio.Lock()

    def notify(self, channel: str) -> None:
        for member in self.members:
            if member.channel == channel:
                member.wake()


_groups: dict[Hashable, _Group] = {}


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
        self.queue = queue
        self.wake = wake
        self.channel: str | None = None
        """It is None while the worker can only poll."""
        self._connections = connections
        self._control = control
        self._source = source
        self._retry_after = _FIRST_RETRY_AFTER

    async def run(self, is_receiving: asyncio.Event) -> None:
        """It connects only while receive() works, so that a missing queue does not fill the server's log."""
        while True:
            await is_receiving.wait()
            try:
                await self._take_turn()
            except Exception:
                logger.debug('the worker of queue "%s" cannot listen, and polls', self.queue, exc_info=True)
            await asyncio.sleep(self._retry_after)
            self._retry_after = min(2 * self._retry_after, _RENEW_AFTER)

    def tune(self, channel: str | None) -> None:
        """A message may have come while nobody listened, and a worker that has lost its channel polls more often."""
        if channel != self.channel:
            self.channel = channel
            self.wake()

    async def _take_turn(self) -> None:
        if (place := await self._place()) is None:
            return
        with self._joined(place) as group:
            has_to_wait = group.turn.locked()
            async with group.turn:
                # The turn can come much later, for example after a failover.
                if not has_to_wait or await self._place() == place:
                    await self._listen(group)

    async def _place(self) -> Hashable | None:
        """Returns what tells the database and the role, or None if the worker may not listen.

        Under a limit of connections, a listener could take the last one from a handler. A URL asks for it anyway.
        """
        if isinstance(self._source, str):
            return self._source
        if not await self._control.ask(sql.MAY_LISTEN):
            return None
        return tuple((await self._control.fetch(sql.PLACE))[0])

    @contextmanager
    def _joined(self, place: Hashable) -> Iterator[_Group]:
        key = asyncio.get_running_loop(), place
        group = _groups.setdefault(key, _Group())
        group.members += (self,)
        try:
            yield group
        finally:
            group.members = tuple(member for member in group.members if member is not self)
            self.tune(None)
            if not group.members:
                del _groups[key]

    async def _listen(self, group: _Group) -> None:
        """Returns or raises when the connection is of no more use, as behind a pooler."""
        connection: Connection[_Client] = self._connections.open(self._connect)
        try:
            await connection.call(lambda client: _driver_of(client).use_autocommit())
            while True:
                members = group.members
                for member in members:
                    member.tune(await connection.call(partial(_renew, member.queue)))
                if not any(member.channel for member in members):
                    return
                self._retry_after = _FIRST_RETRY_AFTER
                await _watch(connection, group, members)
        finally:
            self._connections.close(connection)
            for member in group.members:
                member.tune(None)

    async def _connect(self) -> _Client:
        if not isinstance(self._source, str):
            return await self._source()
        assert self._control.driver_class
        driver = await self._control.driver_class.connect(self._source)
        driver.own()
        return driver


async def _renew(queue: str, client: _Client) -> str | None:
    """Returns the queue's channel, or None. A queue that is refused must not end the connection of the others."""
    driver = _driver_of(client)
    try:
        channel: str | None = (await driver.fetch(sql.listen(queue, driver.pid())))[0][0]
    except Exception as error:
        if not (sqlstate_of(error) or "").startswith(_REFUSED):
            raise
        return None
    return channel


async def _watch(connection: Connection[_Client], group: _Group, renewed: tuple[Listener, ...]) -> None:
    """Passes notifications on, until the next renewal is due or the members have changed."""
    channels = {member.channel for member in renewed if member.channel}

    async def watch(client: _Client) -> None:
        for _ in range(int(_RENEW_AFTER / _WATCH_FOR)):
            if group.members is renewed:
                await _driver_of(client).watch(channels, _WATCH_FOR, group.notify)

    await connection.call(watch, _RENEW_AFTER + DEADLINE)


def _driver_of(client: _Client) -> Driver:
    return client.driver if isinstance(client, Transaction) else client
