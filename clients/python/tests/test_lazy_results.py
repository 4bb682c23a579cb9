"""A handler that returns its work, instead of doing it, must not consume its event."""

from concurrent.futures import Future
from contextlib import ExitStack, closing
from functools import partial
from unittest.mock import patch

import pytest
from django_models import Effect as DjangoEffect
from sqlalchemy import create_engine, delete, func, insert, select, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker
from sqlalchemy_models import Effect

import pg_outbox.sqlalchemy
from pg_outbox import django
from pg_outbox.sqlalchemy import AsyncQueue, Queue, aenqueue


@pytest.fixture
def unawaited():
    """Returns its argument, and closes it after the test. Otherwise Python would warn during another test."""
    with ExitStack() as stack:
        yield lambda coroutine: stack.enter_context(closing(coroutine))


def check(shop, queue, lazy, sound):
    shop.put(*lazy, *sound)
    shop.work(queue)
    assert shop.effects() == sorted(sound)
    assert {name: "never done" in error for name, error in shop.errors().items()} == dict.fromkeys(lazy, True)


def test_a_statement_of_sqlalchemy(shop):
    queue = Queue(shop.queue, sessionmaker(create_engine("postgresql+psycopg://")))
    lazy = {
        "insert": lambda session: insert(Effect).values(name="insert"),
        "list": lambda session: [delete(Effect)],
        "map": lambda session: map(session.add, [Effect(name="map")]),
        "function": lambda session: lambda: session.add(Effect(name="function")),
        "future": lambda session: Future(),
        "method": lambda session: session.flush,
        "partial": lambda session: partial(session.add, Effect(name="partial")),
        "select": lambda session: select(func.pg_notify("channel", "select")),
        "with": lambda session: text("WITH added AS (INSERT INTO effects VALUES ('with')) SELECT"),
        "text": lambda session: text("INSERT INTO effects VALUES ('text')"),
    }
    executed, read = insert(Effect).values(name="executed"), select(Effect)
    sound = {
        "executed": lambda session: (session.execute(executed), executed),
        "result": lambda session: [session.execute(insert(Effect).values(name="result"))],
        "query": lambda session: (session.add(Effect(name="query")), session.query(Effect)),
        "read": lambda session: (session.add(Effect(name="read")), session.scalars(read), read),
    }
    queue.on("placed")(lambda event, session: (lazy | sound)[event.aggregate_id](session))
    check(shop, queue, lazy, sound)


def test_a_list_of_calls_that_nobody_has_awaited(shop, unawaited):
    queue = AsyncQueue(shop.queue, async_sessionmaker(create_async_engine("postgresql+psycopg://")))

    @queue.on("placed")
    async def handle(event, session):
        call = session.execute(insert(Effect).values(name=event.aggregate_id))
        if event.aggregate_id == "awaited":
            await call
        return [unawaited(call)]

    check(shop, queue, ["forgotten"], ["awaited"])


def test_a_write_of_an_async_session_that_nobody_has_awaited(shop, unawaited):
    queue = AsyncQueue(shop.queue, async_sessionmaker(create_async_engine("postgresql+psycopg://")))

    @queue.on("placed")
    async def handle(event, session):
        row = await session.merge(Effect(name=event.aggregate_id))
        # The worker makes up for this one.
        unawaited(session.commit())
        if event.aggregate_id == "connection":
            unawaited(session.connection(execution_options={"schema_translate_map": {None: "acme"}}))
        if event.aggregate_id == "delete":
            unawaited(session.delete(row))
        if event.aggregate_id == "execute":
            unawaited(session.execute(delete(Effect)))
        if event.aggregate_id == "scalar":
            unawaited(session.scalar(delete(Effect).returning(Effect.name)))
        if event.aggregate_id == "aenqueue":
            unawaited(aenqueue(session, "invoice", 1, "issued", {}))

    check(shop, queue, ["aenqueue", "connection", "delete", "execute", "scalar"], ["commit"])


def test_a_statement_of_an_async_connection_that_nobody_has_awaited(shop, unawaited):
    queue = AsyncQueue(shop.queue, async_sessionmaker(create_async_engine("postgresql+psycopg://")))

    @queue.on("placed")
    async def handle(event, session):
        connection, name = await session.connection(), event.aggregate_id
        write = f"INSERT INTO effects VALUES ('{name}') RETURNING name"
        if name == "awaited":
            await connection.scalar(text(write))
        elif name == "exec_driver_sql":
            unawaited(connection.exec_driver_sql(write))
        elif name == "execution_options":
            unawaited(connection.execution_options(schema_translate_map={None: "acme"}))
        elif name == "run_sync":
            unawaited(connection.run_sync(lambda own: own.execute(text(write))))
        elif name == "run_sync of the session":
            unawaited(session.run_sync(lambda own: own.execute(text(write))))
        else:
            unawaited(getattr(connection, name)(text(write)))

    lazy = ["exec_driver_sql", "execute", "execution_options", "run_sync", "run_sync of the session", "scalars"]
    check(shop, queue, lazy, ["awaited"])


@pytest.mark.parametrize("autospec", [None, True])
async def test_a_mock_of_aenqueue_can_be_awaited(autospec):
    with patch("pg_outbox.sqlalchemy.aenqueue", autospec=autospec) as mock:
        await pg_outbox.sqlalchemy.aenqueue(None, "invoice", 1, "issued", {})
    mock.assert_awaited_once()


def test_the_calls_of_django(shop, django_db_blocker, unawaited):
    """A QuerySet only reads, so no write is lost with it."""
    queue, effects = django.Queue(shop.queue), DjangoEffect.objects
    lazy = {"async": lambda: unawaited(effects.acreate()), "list": lambda: [unawaited(effects.acreate())]}
    lazy["raw"] = lambda: effects.raw("INSERT INTO effects VALUES ('raw') RETURNING name")
    lazy["save"] = lambda: DjangoEffect(name="save").save
    read = effects.raw("INSERT INTO effects VALUES ('read') RETURNING name")
    sound = {"QuerySet": lambda: effects.filter(pk=effects.create(name="QuerySet").pk)}
    sound["read"] = lambda: (list(read), read)
    queue.on("placed")(lambda event: (lazy | sound)[event.aggregate_id]())
    with django_db_blocker.unblock():
        check(shop, queue, lazy, sound)
