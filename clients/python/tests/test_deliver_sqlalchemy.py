"""deliver() in a session that has joined a test's transaction, as SQLAlchemy's manual recommends."""

from contextlib import contextmanager

import pytest
from sqlalchemy import create_engine, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy_models import Effect

from pg_outbox.sqlalchemy import AsyncQueue, Queue, aenqueue, enqueue

NAMES = select(Effect.name).order_by(Effect.name)


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_blocking_session(shop, driver):
    engine = create_engine(f"postgresql+{driver}://")
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        session.add(Effect(name=event.aggregate_id))
        session.commit()
        enqueue(session, "invoice", event.aggregate_id, "issued", {"total": event.payload["total"]})

    with engine.connect() as connection:
        connection.begin()
        session = Session(connection, join_transaction_mode="create_savepoint")
        session.add(Effect(name="0"))
        with pytest.raises(KeyError):
            queue.deliver(session, "order", 1, "placed", {})
        with pytest.raises(IntegrityError):
            queue.deliver(session, "order", 0, "placed", {"total": 5})
        assert session.scalars(NAMES).all() == ["0"]
        queue.deliver(session, "order", 1, "placed", {"total": 5})
        session.commit()
        assert session.scalars(NAMES).all() == ["0", "1"]
    engine.dispose()
    assert shop.effects() == []


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
async def test_an_async_session(shop, driver):
    pytest.importorskip(driver)
    engine = create_async_engine(f"postgresql+{driver}://")
    queue = AsyncQueue(shop.queue, async_sessionmaker(engine))

    @queue.on("placed")
    async def handle(event, session):
        session.add(Effect(name=event.aggregate_id))
        await session.commit()
        await aenqueue(session, "invoice", event.aggregate_id, "issued", {"total": event.payload["total"]})

    async with engine.connect() as connection:
        await connection.begin()
        session = AsyncSession(connection, join_transaction_mode="create_savepoint")
        session.add(Effect(name="0"))
        with pytest.raises(KeyError):
            await queue.deliver(session, "order", 1, "placed", {})
        with pytest.raises(IntegrityError):
            await queue.deliver(session, "order", 0, "placed", {"total": 5})
        assert (await session.scalars(NAMES)).all() == ["0"]
        await queue.deliver(session, "order", 1, "placed", {"total": 5})
        await session.commit()
        assert (await session.scalars(NAMES)).all() == ["0", "1"]
    await engine.dispose()
    assert shop.effects() == []


def test_a_hook_that_removes_its_scoped_session_spares_that_of_the_test(shop):
    engine = create_engine("postgresql+psycopg://")
    sessions = scoped_session(sessionmaker(engine))
    queue = Queue(shop.queue, sessions)

    @queue.around
    @contextmanager
    def like_a_request(event):
        yield
        sessions.remove()

    queue.on("placed")(lambda event, session: sessions.add(Effect(name=event.aggregate_id)))
    with sessions() as session:
        session.add(Effect(name="0"))
        queue.deliver(sessions, "order", 1, "placed", {})
        assert sessions() is session
        assert session.scalars(NAMES).all() == ["0", "1"]
    engine.dispose()
    assert shop.effects() == []


def test_the_tenant_of_a_handler_does_not_reach_the_test(shop):
    """The library assigns a private attribute of the connection. If that were renamed, nothing else would fail."""
    shop.connection.execute(f"CREATE SCHEMA {shop.queue} CREATE TABLE effects (name text)")
    engine = create_engine("postgresql+psycopg://")
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        session.connection(execution_options={"schema_translate_map": {None: shop.queue}})
        session.add(Effect(name="tenant"))

    with Session(engine) as session:
        session.add(Effect(name="public"))
        queue.deliver(session, "order", 1, "placed", {})
        assert session.connection().get_execution_options() == {}
        assert session.scalars(NAMES).all() == ["public"]
    engine.dispose()
