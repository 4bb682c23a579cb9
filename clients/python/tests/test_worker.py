"""What the common suite leaves out: SQLAlchemy's other drivers, a worker's idle connections, and its listener."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial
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


def open_shop():
    with psycopg.connect(autocommit=True) as connection:
        shop = Shop(connection)
        yield shop
        connection.execute("SELECT outbox.unsubscribe('OUTBOX', %s, forget => true)", [shop.name])


shop = pytest.fixture(open_shop, name="shop")
other_shop = pytest.fixture(open_shop, name="other_shop")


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


async def eventually(is_true):
    async with asyncio.timeout(60):
        while not is_true():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


def listeners_of(shop):
    """Returns the sessions that listen for the queue."""
    query = """
        SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ShareLock'
            AND (classid::bigint << 32 | objid::bigint) = outbox.listener_lock_key(%s)"""
    return [pid for (pid,) in shop.connection.execute(query, [shop.name])]


def sleeper(shop, connect=psycopg.connect):
    """Returns a worker that finds a later message only if it is woken."""
    queue = pg_outbox.psycopg.Queue(shop.name, connect)
    queue.on("placed")(lambda event, connection: connection.execute(f"INSERT INTO {shop.name} VALUES (1)"))
    return Worker(queue, poll_interval=3600)


async def check_waking(shop):
    """A listener that has just begun looks once by itself, so the second message is the proof."""
    for count in len(shop.effects()) + 1, len(shop.effects()) + 2:
        shop.put()
        shop.connection.execute("SELECT outbox.wake_queue(%s)", [shop.name])
        await eventually(lambda count=count: len(shop.effects()) == count)


async def test_workers_share_a_listener_that_outlasts_the_first_of_them(shop, other_shop):
    async with AsyncExitStack() as first:
        await first.enter_async_context(sleeper(shop))
        await eventually(lambda: listeners_of(shop))
        async with sleeper(other_shop):
            await eventually(lambda: listeners_of(other_shop))
            assert listeners_of(other_shop) == listeners_of(shop)
            await check_waking(shop)
            await check_waking(other_shop)
            await first.aclose()
            await eventually(lambda: listeners_of(other_shop) and not listeners_of(shop))
            await check_waking(other_shop)
    await eventually(lambda: not listeners_of(other_shop))


async def test_a_worker_with_another_role_has_its_own_listener(shop, other_shop):
    role = f"r{uuid4().hex}"
    shop.connection.execute(f"CREATE ROLE {role} LOGIN SUPERUSER")
    async with sleeper(shop), sleeper(other_shop, partial(psycopg.connect, user=role)):
        await eventually(lambda: listeners_of(shop) and listeners_of(other_shop))
        assert listeners_of(shop) != listeners_of(other_shop)
