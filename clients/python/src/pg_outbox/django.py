"""Events and queues for Django, on psycopg or psycopg2. A handler gets only the event, and runs inside atomic()."""

from typing import Unpack
from uuid import UUID

from django.db import DEFAULT_DB_ALIAS, connections, transaction

from ._adapters.detect import driver_of
from ._adapters.django import OWN_CONNECTION, DjangoTransaction, commits_itself
from ._adapters.second_connection import refuse_second_connection
from ._core import sql
from ._core.enqueued import EnqueuedEvent, list_enqueued
from ._core.scope import refuse_event
from ._core.sql import Id, MessageOptions, Options
from ._core.steps import finish
from ._driver.transaction import Transaction
from ._executor.queue import BaseQueue

__all__ = ["Queue", "enqueue", "enqueued_events"]

# The management command runs these.
_queues: list["Queue"] = []


def enqueue(
    aggregate_type: str,
    aggregate_id: Id,
    event_type: str,
    payload: object,
    *,
    using: str = DEFAULT_DB_ALIAS,
    **options: Unpack[Options],
) -> UUID:
    """Adds an event to the transaction of the surrounding atomic(), and returns its id."""
    statement = sql.enqueue(aggregate_type, aggregate_id, event_type, payload, options)
    wrapper = connections[using]
    refuse_second_connection(wrapper.connection, OWN_CONNECTION)
    # The blocks of a TestCase must not hide a missing one.
    blocks = wrapper.atomic_blocks
    if commits_itself(wrapper) or (blocks and all(block._from_testcase for block in blocks)):
        refuse_event("call it inside transaction.atomic()")
    with wrapper.cursor() as cursor:
        cursor.execute(statement.with_placeholders("%s"), statement.values)
        return UUID(cursor.fetchone()[0])


def enqueued_events(*, using: str = DEFAULT_DB_ALIAS) -> list[EnqueuedEvent]:
    """For a test: returns the events that were enqueued in this transaction, in order. It needs grant_reader()."""
    # This call also opens the connection.
    is_in_transaction = not transaction.get_autocommit(using)
    return finish(list_enqueued(driver_of(connections[using].connection).fetch, is_in_transaction=is_in_transaction))


class Queue(BaseQueue):
    """A queue in the database `using`. Define it once, and import it wherever a handler needs it."""

    def __init__(self, name: str, *, using: str = DEFAULT_DB_ALIAS, ignore_unknown: bool = False) -> None:
        super().__init__(name, ignore_unknown=ignore_unknown)
        self.using = using
        _queues.append(self)

    def deliver(
        self, aggregate_type: str, aggregate_id: Id, event_type: str, payload: object, **options: Unpack[MessageOptions]
    ) -> None:
        """For a test: handles this event now, on the test's connection, and raises the handler's error."""
        statement = sql.put_message(self.name, aggregate_type, aggregate_id, event_type, payload, options)
        finish(self._deliver(DjangoTransaction(connections[self.using], is_owned=False), statement))

    @property
    def _identity(self) -> object:
        return self.name if self.using == DEFAULT_DB_ALIAS else (self.name, self.using)

    async def _connect(self) -> Transaction:
        wrapper = connections.create_connection(self.using)
        options = {name: value for name, value in wrapper.settings_dict["OPTIONS"].items() if name != "pool"}
        wrapper.settings_dict = wrapper.settings_dict | {"OPTIONS": options, "AUTOCOMMIT": True}
        # The connection has a thread of its own, in which the ORM finds it.
        connections[self.using] = wrapper
        return DjangoTransaction(wrapper, is_owned=True)
