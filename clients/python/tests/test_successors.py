"""In a busy slot, an attempt begins in the round trip of the last one's commit. Each still has its own outcome."""

import asyncio

import psycopg
import pytest

from pg_outbox import Worker
from pg_outbox._driver.transaction import DriverTransaction
from pg_outbox._executor.attempt import current_attempt
from pg_outbox._worker.poller import Poller
from pg_outbox.psycopg import AsyncQueue, Queue

# A worker receives ahead once it has handled some messages.
NAMES = [f"{number:02}" for number in range(40)]
INSERT = "INSERT INTO effects VALUES (%s)"
LEASED = """
    SELECT (message).aggregate_id FROM outbox.queued_message
    WHERE queue = (SELECT id FROM outbox.queue WHERE name = %s) AND leased AND (message).aggregate_id > %s
    ORDER BY id"""


def leased_after(shop, name):
    return [later for (later,) in shop.connection.execute(LEASED, [shop.queue, name])]


async def test_a_backlog_is_received_before_the_slot_runs_dry(shop, monkeypatch):
    queue = AsyncQueue(shop.queue, psycopg.AsyncConnection.connect)
    # The first receive() then gets the messages up to "20", and none is given back for having waited.
    monkeypatch.setattr(Poller, "ahead", lambda poller: 20)
    monkeypatch.setattr("pg_outbox._worker.loop.MAX_WAIT", 60)

    @queue.on("placed")
    async def handle(event, connection):
        while event.aggregate_id == "15" and not leased_after(shop, "20"):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        await connection.execute(INSERT, [event.aggregate_id])

    shop.put(*NAMES)
    async with asyncio.timeout(20), Worker(queue, concurrency=1, until_idle=True) as worker:
        await worker.wait()
    assert (shop.effects(), shop.errors()) == (NAMES, {})


def test_a_failed_commit_costs_the_next_message_nothing(shop):
    queue, failed = Queue(shop.queue, psycopg.connect), []
    shop.connection.execute(f"CREATE TABLE {shop.queue} (n integer UNIQUE DEFERRABLE INITIALLY DEFERRED)")

    @queue.on("placed")
    def handle(event, connection):
        connection.execute(INSERT, [event.aggregate_id])
        if not failed and leased_after(shop, event.aggregate_id):
            failed.append(event.aggregate_id)
            connection.execute(f"INSERT INTO {shop.queue} VALUES (1), (1)")

    shop.put(*NAMES)
    shop.work(queue)
    assert (len(failed), list(shop.errors())) == (1, failed)
    assert shop.effects() == [name for name in NAMES if name not in failed]


@pytest.mark.parametrize("client", ["psycopg", "asyncpg"])
def test_a_refused_message_does_not_fail_the_commit_before_it(shop, caplog, client):
    taken = []

    def take_the_next(event):
        if not taken and (later := leased_after(shop, event.aggregate_id)):
            taken.append(later[0])
            query = "SELECT outbox.take(%s, event_id) FROM outbox.queued_message WHERE (message).aggregate_id = %s"
            shop.connection.execute(query + " AND leased", [shop.queue, later[0]])

    def handle(event, connection):
        take_the_next(event)
        connection.execute(INSERT, [event.aggregate_id])

    async def ahandle(event, connection):
        take_the_next(event)
        await connection.execute("INSERT INTO effects VALUES ($1)", event.aggregate_id)

    if client == "psycopg":
        queue = Queue(shop.queue, psycopg.connect)
    else:
        asyncpg = pytest.importorskip("asyncpg")
        queue = pytest.importorskip("pg_outbox.asyncpg").AsyncQueue(shop.queue, asyncpg.connect)
    queue.on("placed")(handle if client == "psycopg" else ahandle)
    shop.put(*NAMES)
    shop.work(queue)
    assert (len(taken), [record for record in caplog.records if record.name == "pg_outbox"]) == (1, [])
    assert shop.effects() == [name for name in NAMES if name not in taken]


def test_a_commit_whose_answer_comes_after_an_interrupt_costs_its_connection(shop, monkeypatch):
    """That connection is in the transaction of the next message, whose handler will not run there."""
    queue, pids, interrupted = Queue(shop.queue, psycopg.connect), [], []
    usual = DriverTransaction.commit_and_begin

    async def answer_late(transaction, first):
        refusal = await usual(transaction, first)
        if not interrupted:
            interrupted.append(len(pids))
            current_attempt.get().interrupt(ConnectionError("no answer"))
        return refusal

    @queue.on("placed")
    def handle(event, connection):
        pids.append(connection.info.backend_pid)
        connection.execute(INSERT, [event.aggregate_id])

    monkeypatch.setattr(DriverTransaction, "commit_and_begin", answer_late)
    shop.put(*NAMES)
    shop.work(queue)
    assert pids[0] not in pids[interrupted[0] :]
    assert (shop.effects(), shop.errors()) == (NAMES, {})


def test_the_next_transaction_has_the_usual_defaults(shop):
    queue, seen, changed = Queue(shop.queue, psycopg.connect), set(), []

    @queue.on("placed")
    def handle(event, connection):
        seen.add(connection.execute("SELECT current_setting('transaction_isolation'), current_user").fetchone())
        if not changed and leased_after(shop, event.aggregate_id):
            changed.append(event.aggregate_id)
            connection.execute("SET default_transaction_isolation = serializable; SET ROLE pg_monitor")

    shop.put(*NAMES)
    shop.work(queue)
    assert (len(changed), seen, shop.errors()) == (1, {("read committed", shop.connection.info.user)}, {})


async def test_a_slow_commit_does_not_keep_the_next_message(shop):
    queue, slow = AsyncQueue(shop.queue, psycopg.AsyncConnection.connect), []
    shop.connection.execute(f"CREATE TABLE {shop.queue} (n integer UNIQUE DEFERRABLE INITIALLY DEFERRED)")

    @queue.on("placed")
    async def handle(event, connection):
        await connection.execute(INSERT, [event.aggregate_id])
        if not slow and leased_after(shop, event.aggregate_id):
            slow.append(event.aggregate_id)
            await connection.execute(f"INSERT INTO {shop.queue} VALUES (1)")

    shop.put(*NAMES)
    with psycopg.connect() as rival:
        rival.execute(f"INSERT INTO {shop.queue} VALUES (1)")
        async with asyncio.timeout(30), Worker(queue, concurrency=1, until_idle=True) as worker:
            while not slow or leased_after(shop, slow[0]):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            rival.rollback()
            await worker.wait()
    assert (shop.effects(), shop.errors()) == (NAMES, {})
