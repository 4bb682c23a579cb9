"""Events and queues for psycopg 3. A handler gets the event and a connection."""

from collections.abc import Awaitable, Callable
from typing import Any, Unpack
from uuid import UUID

from psycopg import AsyncConnection, Connection

from ._adapters.psycopg import AsyncPsycopg, Psycopg
from ._adapters.second_connection import OWN_HANDLE, refuse_second_connection
from ._core import sql
from ._core.enqueued import EnqueuedEvent, list_enqueued
from ._core.scope import refuse_event
from ._core.sql import Id, MessageOptions, Options
from ._core.steps import finish
from ._driver.driver import Driver
from ._driver.seal import SealedConnection, unwrap
from ._driver.transaction import DriverTransaction, Transaction
from ._executor.awaits import must_be_awaited
from ._executor.queue import BaseQueue

__all__ = ["AsyncQueue", "Queue", "aenqueue", "aenqueued_events", "enqueue", "enqueued_events"]

_ROLLBACK = "a handler cannot roll back and go on: raise an exception, or use connection.transaction()"


def enqueue(
    connection: Connection[Any],
    aggregate_type: str,
    aggregate_id: Id,
    event_type: str,
    payload: object,
    **options: Unpack[Options],
) -> UUID:
    """Adds an event to the connection's transaction, and returns its id."""
    statement = sql.enqueue(aggregate_type, aggregate_id, event_type, payload, options)
    return finish(_enqueue(Psycopg(unwrap(connection, Connection)), statement))


@must_be_awaited
async def aenqueue(
    connection: AsyncConnection[Any],
    aggregate_type: str,
    aggregate_id: Id,
    event_type: str,
    payload: object,
    **options: Unpack[Options],
) -> UUID:
    """Adds an event to the connection's transaction, and returns its id."""
    statement = sql.enqueue(aggregate_type, aggregate_id, event_type, payload, options)
    return await _enqueue(AsyncPsycopg(unwrap(connection, AsyncConnection)), statement)


async def _enqueue(driver: Driver, statement: sql.Statement) -> UUID:
    refuse_second_connection(driver.connection, OWN_HANDLE)
    if driver.connection.autocommit and not driver.is_in_transaction():
        refuse_event("call it inside connection.transaction()")
    return UUID((await driver.fetch(statement))[0][0])


def enqueued_events(connection: Connection[Any]) -> list[EnqueuedEvent]:
    """For a test: returns the events that were enqueued in this transaction, in order. It needs grant_reader()."""
    driver = Psycopg(unwrap(connection, Connection))
    return finish(list_enqueued(driver.fetch, is_in_transaction=driver.is_in_transaction()))


async def aenqueued_events(connection: AsyncConnection[Any]) -> list[EnqueuedEvent]:
    """For a test: returns the events that were enqueued in this transaction, in order. It needs grant_reader()."""
    driver = AsyncPsycopg(unwrap(connection, AsyncConnection))
    return await list_enqueued(driver.fetch, is_in_transaction=driver.is_in_transaction())


class _SealedConnection(SealedConnection):
    """The worker commits, so commit() and the end of a with block do nothing."""

    __slots__ = ()

    def commit(self) -> None:
        self._attempt.skip_commit()

    def rollback(self) -> None:
        if not self._attempt.has_just_committed:
            self._attempt.refuse(_ROLLBACK)

    def __enter__(self) -> "_SealedConnection":
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind and not self._attempt.has_just_committed:
            self._attempt.doom(_ROLLBACK)


class _SealedAsyncConnection(SealedConnection):
    __slots__ = ()

    async def commit(self) -> None:
        self._attempt.skip_commit()

    async def rollback(self) -> None:
        if not self._attempt.has_just_committed:
            self._attempt.refuse(_ROLLBACK)

    async def __aenter__(self) -> "_SealedAsyncConnection":
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind and not self._attempt.has_just_committed:
            self._attempt.doom(_ROLLBACK)


class Queue(BaseQueue):
    """A queue with blocking handlers. `connect` opens a new connection, which the worker keeps and closes."""

    def __init__(self, name: str, connect: Callable[[], Connection[Any]], *, ignore_unknown: bool = False) -> None:
        super().__init__(name, ignore_unknown=ignore_unknown)
        self._open = connect

    def deliver(
        self,
        connection: Connection[Any],
        aggregate_type: str,
        aggregate_id: Id,
        event_type: str,
        payload: object,
        **options: Unpack[MessageOptions],
    ) -> None:
        """For a test: handles this event now, in the connection's transaction, and raises the handler's error."""
        statement = sql.put_message(self.name, aggregate_type, aggregate_id, event_type, payload, options)
        finish(self._deliver(DriverTransaction(Psycopg(connection), _SealedConnection, is_owned=False), statement))

    async def _connect(self) -> Transaction:
        driver = Psycopg(unwrap(self._open(), Connection))
        await driver.use_autocommit()
        return DriverTransaction(driver, _SealedConnection, is_owned=True)


class AsyncQueue(BaseQueue):
    """A queue with async handlers. `connect` opens a new connection, which the worker keeps and closes."""

    _is_async = True

    def __init__(
        self, name: str, connect: Callable[[], Awaitable[AsyncConnection[Any]]], *, ignore_unknown: bool = False
    ) -> None:
        super().__init__(name, ignore_unknown=ignore_unknown)
        self._open = connect

    async def deliver(
        self,
        connection: AsyncConnection[Any],
        aggregate_type: str,
        aggregate_id: Id,
        event_type: str,
        payload: object,
        **options: Unpack[MessageOptions],
    ) -> None:
        """For a test: handles this event now, in the connection's transaction, and raises the handler's error."""
        statement = sql.put_message(self.name, aggregate_type, aggregate_id, event_type, payload, options)
        await self._deliver(
            DriverTransaction(AsyncPsycopg(connection), _SealedAsyncConnection, is_owned=False), statement
        )

    async def _connect(self) -> Transaction:
        driver = AsyncPsycopg(unwrap(await self._open(), AsyncConnection))
        await driver.use_autocommit()
        return DriverTransaction(driver, _SealedAsyncConnection, is_owned=True)
