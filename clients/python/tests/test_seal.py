"""The connection that a handler gets from psycopg or asyncpg."""

import asyncio
import inspect
import os
from contextlib import suppress
from functools import partial
from unittest.mock import patch

import psycopg
import pytest

from pg_outbox import OutsideTransaction
from pg_outbox.psycopg import AsyncQueue, Queue

INSERT = "INSERT INTO effects VALUES (%s)"


def asyncpg_queue(shop):
    asyncpg = pytest.importorskip("asyncpg")
    from pg_outbox.asyncpg import AsyncQueue

    return AsyncQueue(shop.queue, partial(asyncpg.connect, host=os.environ["PGHOST"]))


def test_a_rollback_right_after_a_commit_undoes_nothing(shop):
    queue = Queue(shop.queue, psycopg.connect)

    @queue.on("placed")
    def handle(event, connection):
        cursor = connection.execute(INSERT, [event.aggregate_id])
        if event.aggregate_id != "no commit":
            connection.commit()
        if event.aggregate_id == "writes between":
            cursor.execute(INSERT, ["between"])
        with suppress(OutsideTransaction):
            connection.rollback()
        with suppress(ValueError), connection:
            raise ValueError

    shop.put("commits", "no commit", "writes between")
    shop.work(queue)
    assert (shop.effects(), sorted(shop.errors())) == (["commits"], ["no commit", "writes between"])


def test_an_async_rollback_right_after_a_commit_undoes_nothing(shop):
    queue = AsyncQueue(shop.queue, psycopg.AsyncConnection.connect)

    @queue.on("placed")
    async def handle(event, connection):
        await connection.execute(INSERT, [event.aggregate_id])
        await connection.commit()
        if event.aggregate_id == "writes between":
            await connection.execute(INSERT, ["between"])
        with suppress(OutsideTransaction):
            await connection.rollback()
        with suppress(ValueError):
            async with connection:
                raise ValueError

    shop.put("commits", "writes between")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (["commits"], ["writes between"])


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_a_statement_that_nobody_awaits_fails_the_attempt(shop, driver):
    queue = asyncpg_queue(shop) if driver == "asyncpg" else AsyncQueue(shop.queue, psycopg.AsyncConnection.connect)
    # The driver cannot send this value, so the server's transaction stays sound.
    unsendable = ("SELECT $1::int", object()) if driver == "asyncpg" else ("SELECT %s", [object()])
    forgotten = []

    @queue.on("placed")
    async def handle(event, connection):
        await connection.execute(f"INSERT INTO effects VALUES ('{event.aggregate_id}')")
        match event.aggregate_id:
            case "no await":
                forgotten.append(connection.execute("SELECT"))
            case "task has not begun":
                asyncio.create_task(connection.execute("SELECT"))  # noqa: RUF006
            case "task has failed":
                await asyncio.wait([asyncio.create_task(connection.execute(*unsendable))])
            case "error is seen":
                with suppress(Exception):
                    await connection.execute(*unsendable)
                await asyncio.gather(connection.execute(*unsendable), return_exceptions=True)
            case "task is awaited":
                await asyncio.create_task(connection.execute("SELECT"))

    shop.put("no await", "task has not begun", "task has failed", "error is seen", "task is awaited")
    shop.work(queue)
    forgotten[0].close()
    errors = shop.errors()
    assert shop.effects() == ["error is seen", "task is awaited"]
    assert "object" in errors.pop("task has failed")
    assert ["has not awaited" in error for error in errors.values()] == [True, True]


def test_a_spy_sees_the_calls_of_its_own_handler(shop):
    queue, spies = Queue(shop.queue, psycopg.connect), []

    @queue.on("placed")
    def handle(event, connection):
        for name, target in ("connection", connection), ("cursor", connection.cursor()):
            with patch.object(target, "execute", wraps=target.execute) as spy:
                target.execute(INSERT, [f"{event.aggregate_id} {name}"])
            target.execute("SELECT")
            spies.append(spy)
        # The next handler must get the real method.
        connection.execute = None
        with pytest.raises(AttributeError):
            connection.row_factory = None

    shop.put("1", "2")
    shop.work(queue)
    assert shop.effects() == ["1 connection", "1 cursor", "2 connection", "2 cursor"]
    assert [spy.call_count for spy in spies] == [1, 1, 1, 1]


def test_a_spy_sees_the_calls_of_asyncpg(shop):
    queue = asyncpg_queue(shop)

    @queue.on("placed")
    async def handle(event, connection):
        with patch.object(connection, "execute", wraps=connection.execute) as spy:
            await connection.execute("INSERT INTO effects VALUES ('1')")
        spy.assert_awaited_once()

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["1"], {})


def test_a_spy_on_the_connection_of_a_test_does_not_open_the_seal(shop):
    queue, kept = Queue(shop.queue, psycopg.connect), []
    queue.on("placed")(lambda event, connection: kept.append(connection.execute("SELECT")))
    with psycopg.connect() as connection, patch.object(connection, "execute", wraps=connection.execute) as spy:
        queue.deliver(connection, "order", 1, "placed", {})
        spy.assert_called_once_with("SELECT")
        with pytest.raises(OutsideTransaction):
            kept[0].execute("SELECT")
        connection.rollback()


async def unguarded_methods(kept):
    """Calls each public method without arguments. The seal must refuse the call before the driver sees it."""
    kind, unguarded = kept.__class__, []
    names = [name for name, value in inspect.getmembers(kind, callable) if name[0] != "_" and name[0].islower()]
    assert "executemany" in names or "execute" in names
    for name in names:
        with suppress(OutsideTransaction):
            with suppress(TypeError):
                if inspect.isawaitable(result := getattr(kept, name)()):
                    await result
            unguarded.append(name)
    return unguarded


async def test_each_method_of_a_kept_connection_or_cursor_is_refused(shop):
    """A new release of a driver could write a method in C, or wrap it, so that the seal does not know it."""
    queue, kept = Queue(shop.queue, psycopg.connect), []
    queue.on("placed")(lambda event, connection: kept.extend([connection, connection.cursor(), connection.cursor("c")]))
    async_queue = AsyncQueue(shop.queue, psycopg.AsyncConnection.connect)

    @async_queue.on("placed")
    async def handle(event, connection):
        kept.extend([connection, connection.cursor()])

    with psycopg.connect(autocommit=True) as blocking:
        queue.deliver(blocking, "order", 1, "placed", {})
        async with await psycopg.AsyncConnection.connect(autocommit=True) as connection:
            await async_queue.deliver(connection, "order", 2, "placed", {})
            assert [await unguarded_methods(each) for each in kept] == [[]] * 5
        kept[2].__exit__(None, None, None)


async def test_each_method_of_a_kept_connection_or_statement_of_asyncpg_is_refused(shop):
    queue, kept = asyncpg_queue(shop), []

    @queue.on("placed")
    async def handle(event, connection):
        kept.extend([connection, await connection.prepare("SELECT")])

    connection = await pytest.importorskip("asyncpg").connect(host=os.environ["PGHOST"])
    await queue.deliver(connection, "order", 1, "placed", {})
    assert [await unguarded_methods(each) for each in kept] == [[], []]
    await connection.close()


def test_a_method_that_is_written_in_c_is_refused(shop):
    class Connection(psycopg.Connection):
        in_c = staticmethod(os.getpid)

    queue, kept = Queue(shop.queue, Connection.connect), []
    queue.on("placed")(lambda event, connection: kept.append(connection))
    shop.put("1")
    shop.work(queue)
    with pytest.raises(OutsideTransaction):
        kept[0].in_c()


WRITE = "INSERT INTO effects VALUES ('stray')"


@pytest.mark.parametrize(
    "texts",
    [
        [f"SELECT ';'; /* undo */ abort -- all\n work; {WRITE}; COMMIT".encode()],
        [psycopg.sql.SQL("ROLLBACK; {}").format(psycopg.sql.SQL(WRITE))],
        ["ROLLBACK AND CHAIN", WRITE, "COMMIT"],
    ],
)
def test_no_write_follows_the_text_rollback(shop, texts):
    queue = Queue(shop.queue, psycopg.connect)
    queue.on("placed")(lambda event, connection: [connection.cursor().execute(query=text) for text in texts])
    shop.put("1")
    shop.work(queue)
    assert shop.effects() == []
    assert "savepoint" in shop.errors()["1"]


def test_the_word_rollback_passes_in_quotes_and_for_a_savepoint(shop):
    queue = Queue(shop.queue, psycopg.connect)
    texts = [
        f"SAVEPOINT s; {WRITE}; ROLLBACK TO s; ROLLBACK WORK /* only */ TO SAVEPOINT s",
        r"""SELECT E'\'; ROLLBACK;', $a$; ROLLBACK; $$ $a$, 1 AS "; ABORT;", 2 AS rollback -- ; ROLLBACK""",
        "INSERT INTO effects VALUES ('; ROLLBACK;')",
    ]
    queue.on("placed")(lambda event, connection: [connection.execute(text) for text in texts])
    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["; ROLLBACK;"], {})
