"""deliver() in a session that has joined a test's transaction, as SQLAlchemy's manual recommends."""

import pytest
from sqlalchemy import create_engine, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker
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
