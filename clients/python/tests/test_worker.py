"""What the common suite leaves out: SQLAlchemy's other drivers, and a worker's idle connections."""

import asyncio
from uuid import uuid4

import psycopg
import pytest
from psycopg.pq import TransactionStatus
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

import pg_outbox.psycopg
import pg_outbox.sqlalchemy
from pg_outbox import RetryAfter, Worker


class Shop:
    """A queue, and a table of the same name for its effects."""

    def __init__(self, connection):
        self.connection, self.name = connection, f"q{uuid4().hex}"
        self.insert = text(f"INSERT INTO {self.name} VALUES (:attempt)")
        connection.execute("SELECT outbox.subscribe_queue('OUTBOX', %s)", [self.name])
        connection.execute(f"CREATE TABLE {self.name} (attempt integer)")

    def put(self):
        self.connection.execute("SELECT outbox.put_message(%s, 'order', '1', 'placed', '{}')", [self.name])

    def effects(self):
        return [attempt for (attempt,) in self.connection.execute(f"SELECT attempt FROM {self.name}")]


@pytest.fixture
def shop():
    with psycopg.connect(autocommit=True) as connection:
        shop = Shop(connection)
        yield shop
        connection.execute("SELECT outbox.unsubscribe('OUTBOX', %s, forget => true)", [shop.name])


async def drain(queue):
    async with Worker(queue, until_idle=True) as worker:
        await worker.wait()


@pytest.mark.parametrize("level", ["READ COMMITTED", "AUTOCOMMIT"])
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
async def test_a_failed_attempt_of_a_session_leaves_nothing(shop, driver, level):
    engine = create_engine(f"postgresql+{driver}://", isolation_level=level)
    queue = pg_outbox.sqlalchemy.Queue(shop.name, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        session.execute(shop.insert, {"attempt": event.attempt})
        session.commit()
        if event.attempt == 1:
            raise RetryAfter(0)

    shop.put()
    await drain(queue)
    assert shop.effects() == [2]


async def test_a_failed_attempt_of_an_async_session_leaves_nothing(shop):
    queue = pg_outbox.sqlalchemy.AsyncQueue(shop.name, async_sessionmaker(create_async_engine("postgresql+psycopg://")))

    @queue.on("placed")
    async def handle(event, session):
        await session.execute(shop.insert, {"attempt": event.attempt})
        await session.commit()
        if event.attempt == 1:
            raise RetryAfter(0)

    shop.put()
    await drain(queue)
    assert shop.effects() == [2]


async def test_a_lost_idle_connection_costs_no_attempt_and_no_error(shop, caplog):
    queue = pg_outbox.psycopg.AsyncQueue(shop.name, psycopg.AsyncConnection.connect)
    handled = asyncio.Queue()

    @queue.on("placed")
    async def handle(event, connection):
        await connection.execute(f"INSERT INTO {shop.name} VALUES (1)")
        handled.put_nowait((event.attempt, connection.info))

    async with Worker(queue, concurrency=1):
        shop.put()
        _, info = await handled.get()
        # The worker must have read the answer to its COMMIT before the session ends.
        while info.transaction_status != TransactionStatus.IDLE:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        shop.connection.execute("SELECT pg_terminate_backend(%s, 60000)", [info.backend_pid])
        shop.put()
        attempt, _ = await handled.get()
    # The garbage collector can make other libraries log about earlier tests.
    logged = [record for record in caplog.records if record.name == "pg_outbox"]
    assert (attempt, shop.effects(), logged) == (1, [1, 1], [])
