"""A handler may only read on a second connection, unless it means the write. Other code is left alone."""

import asyncio
import logging
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from contextvars import copy_context
from unittest.mock import patch

import psycopg
import pytest
from asgiref.sync import async_to_sync
from django.db import connections, transaction
from django_models import Effect as DjangoEffect
from sqlalchemy import create_engine, func, insert, select, text
from sqlalchemy.event import listen
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy_models import Effect

import pg_outbox.psycopg
from pg_outbox import OutsideTransaction, django, outside
from pg_outbox.sqlalchemy import AsyncQueue, Queue

# Only the server can tell that this statement writes.
HIDDEN_WRITE = "WITH added AS (INSERT INTO effects VALUES ('{}') RETURNING 1) SELECT count(*) FROM added"
LOCKING_WRITE = "WITH locked AS (SELECT FROM effects FOR UPDATE) INSERT INTO effects VALUES (%s)"
COUNT = select(func.count()).select_from(Effect)


@pytest.fixture(autouse=True)
def real_transactions(django_db_blocker):
    with django_db_blocker.unblock():
        yield


@pytest.fixture(params=["psycopg", "psycopg2"])
def engine(request):
    engine = create_engine(f"postgresql+{request.param}://")
    yield engine
    engine.dispose()


def names_in(connection):
    return [name for (name,) in connection.execute("SELECT name FROM effects ORDER BY name")]


def meant_if_named(event):
    return outside() if event.aggregate_id == "meant" else nullcontext()


def check_only_the_meant_write(shop, queue, database=None):
    """The handler writes its aggregate's id outside its transaction. It catches the refusal if the id says so."""
    shop.put("careless", "catches", "meant")
    shop.work(queue)
    assert names_in(database or shop.connection) == ["meant"]
    errors = shop.errors()
    assert {name: "outside()" in error for name, error in errors.items()} == {
        "careless": True,
        "catches": True,
    }


def handle_with(queue, write):
    @queue.on("placed")
    def handle(event, *_):
        with suppress(Exception) if event.aggregate_id == "catches" else meant_if_named(event):
            write(event.aggregate_id)

    return queue


def in_thread(work):
    """The thread has the caller's context, as with asyncio.to_thread()."""

    def run():
        try:
            return work()
        finally:
            connections.close_all()

    with ThreadPoolExecutor() as executor:
        return executor.submit(copy_context().run, run).result()


def by_session(engine, name):
    with Session(engine) as session, session.begin():
        session.add(Effect(name=name))


def by_scoped_session(engine, name):
    sessions = scoped_session(sessionmaker(engine))
    with sessions():
        sessions.execute(text(HIDDEN_WRITE.format(name)))
        sessions.commit()


def by_engine(engine, name):
    with engine.begin() as connection:
        connection.execute(insert(Effect), [{"name": name}])


def by_autocommit(engine, name):
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
        connection.exec_driver_sql(HIDDEN_WRITE.format(name), execution_options={"no_parameters": True})


def by_thread(engine, name):
    in_thread(lambda: by_engine(engine, name))


def by_another_url(engine, name):
    other = create_engine(engine.url.set(database=os.environ["PGDATABASE"]))
    try:
        by_engine(other, name)
    finally:
        other.dispose()


@pytest.mark.parametrize("way", [by_session, by_scoped_session, by_engine, by_autocommit, by_thread, by_another_url])
def test_a_write_on_a_second_connection_of_sqlalchemy_must_be_meant(shop, engine, way):
    queue = handle_with(Queue(shop.queue, sessionmaker(engine)), lambda name: way(engine, name))
    check_only_the_meant_write(shop, queue)


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "AUTOCOMMIT"])
@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_a_task_may_read_on_a_second_connection_and_must_mean_its_write(shop, driver, isolation):
    pytest.importorskip(driver)
    engine = create_async_engine(f"postgresql+{driver}://", isolation_level=isolation)
    queue, have_read = AsyncQueue(shop.queue, async_sessionmaker(engine)), []

    async def write(event):
        try:
            async with engine.begin() as connection:
                await connection.scalar(COUNT)
                have_read.append(event.aggregate_id)
                with meant_if_named(event):
                    await connection.execute(text(HIDDEN_WRITE.format(event.aggregate_id)))
        finally:
            await engine.dispose()

    @queue.on("placed")
    async def handle(event, session):
        await asyncio.gather(write(event), return_exceptions=event.aggregate_id == "catches")

    check_only_the_meant_write(shop, queue)
    assert sorted(have_read) == ["careless", "catches", "meant"]


def test_a_second_session_reads_as_usual_and_can_write_after_the_handler(shop, engine):
    shop.connection.execute("INSERT INTO effects VALUES ('old')")
    queue, second, seen, statements = Queue(shop.queue, sessionmaker(engine)), Session(engine), [], []
    listen(engine, "do_execute", lambda cursor, statement, *_: statements.append(statement))

    @queue.on("placed")
    def handle(event, session):
        session.add(Effect(name="handler"))
        session.flush()
        second.execute(text("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"))
        with suppress(Exception), second.begin_nested():
            second.execute(text("SELECT 1 / 0"))
        with second.begin_nested():
            seen.extend(second.scalars(select(Effect.name).execution_options(yield_per=1)))

    shop.put("1")
    shop.work(queue)
    with second:
        second.add(Effect(name="request"))
        second.commit()
    assert (seen, shop.effects(), shop.errors()) == (["old"], ["handler", "old", "request"], {})
    assert statements.count("SELECT 1 / 0") == 1


@pytest.mark.parametrize("change", ["add", "assign", "delete"])
def test_a_change_that_a_second_session_never_flushes_fails_the_attempt(shop, engine, change):
    shop.connection.execute("INSERT INTO effects VALUES ('old')")
    queue, second = Queue(shop.queue, sessionmaker(engine)), Session(engine)

    @queue.on("placed")
    def handle(event, session):
        if change == "add":
            second.add(Effect(name="new"))
        elif change == "assign":
            second.get(Effect, "old").name = "new"
        else:
            second.delete(second.get(Effect, "old"))

    shop.put("1")
    with second:
        shop.work(queue)
    assert "handler's session" in shop.errors()["1"]


def test_a_setting_that_a_plain_hook_gives_the_scoped_session_is_not_ignored(shop, engine):
    sessions = scoped_session(sessionmaker(engine))
    queue = Queue(shop.queue, sessions)

    @queue.around
    @contextmanager
    def as_tenant(event):
        with sessions():
            sessions.execute(text("SET LOCAL search_path = tenant"))
            yield

    queue.on("placed")(lambda event, session: sessions.add(Effect(name="1")))
    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), "pass_transaction=True" in shop.errors()["1"]) == ([], True)


ENGINES_OF = {
    "query": lambda name: create_engine(f"postgresql+psycopg://?dbname={name}"),
    "creator": lambda name: create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(dbname=name)),
    "connect_args": lambda name: create_engine("postgresql+psycopg://", connect_args={"dbname": name}),
    "path": lambda name: create_engine(f"postgresql+psycopg:///{name}"),
}


@pytest.mark.parametrize("difference", ENGINES_OF)
def test_a_row_that_is_bound_to_another_database_never_reaches_that_of_the_queue(shop, other_database, difference):
    own, other = map(ENGINES_OF[difference], [shop.connection.info.dbname, "other"])
    queue, seen = Queue(shop.queue, sessionmaker(own, binds={Effect: other})), set()

    @queue.on("placed")
    def handle(event, session):
        seen.add(session.scalar(select(func.current_database()), bind_arguments={"mapper": Effect}))
        with suppress(Exception) if event.aggregate_id == "catches" else meant_if_named(event):
            session.add(Effect(name=event.aggregate_id))
            session.flush()

    try:
        check_only_the_meant_write(shop, queue, other_database)
    finally:
        other.dispose()
    assert (shop.effects(), seen) == ([], {"other"})


def test_a_test_can_deliver_on_an_engine_of_its_own(shop, engine):
    queue = Queue(shop.queue, sessionmaker(binds={Effect: create_engine(engine.url)}))
    queue.on("placed")(lambda event, session: session.add(Effect(name="1")))
    with Session(engine) as session:
        queue.deliver(session, "order", 1, "placed", {})
        assert session.scalar(COUNT) == 1
    assert shop.effects() == []


def test_a_write_to_another_kind_of_database_must_be_meant(shop, engine, tmp_path):
    sqlite = create_engine(f"sqlite:///{tmp_path}/effects")
    Effect.metadata.create_all(sqlite)

    def write(name):
        with sqlite.begin() as connection:
            connection.scalar(COUNT)
            connection.execute(insert(Effect).values(name=name))

    with sqlite.connect() as connection:
        queue = handle_with(Queue(shop.queue, sessionmaker(engine)), write)
        check_only_the_meant_write(shop, queue, connection.connection.driver_connection)
    sqlite.dispose()


def hidden_write_of_django(alias, name):
    with connections[alias].cursor() as cursor:
        cursor.execute(HIDDEN_WRITE.format(name))


def in_atomic_of_django(name):
    with transaction.atomic("tenants"), transaction.atomic("tenants"):
        hidden_write_of_django("tenants", name)


WRITES_OF_DJANGO = {
    "another alias": lambda name: DjangoEffect.objects.using("tenants").create(name=name),
    "raw SQL": lambda name: hidden_write_of_django("tenants", name),
    "atomic()": in_atomic_of_django,
    "a thread": lambda name: in_thread(lambda: DjangoEffect.objects.create(name=name)),
    "asyncio.run()": lambda name: asyncio.run(DjangoEffect.objects.acreate(name=name)),
}


@pytest.mark.parametrize("way", WRITES_OF_DJANGO)
def test_a_write_on_a_second_connection_of_django_must_be_meant(shop, way):
    check_only_the_meant_write(shop, handle_with(django.Queue(shop.queue), WRITES_OF_DJANGO[way]))


def test_django_reads_anywhere_and_writes_after_the_commit(shop, other_database):
    other_database.execute("INSERT INTO effects VALUES ('old')")
    queue, others, seen = django.Queue(shop.queue), DjangoEffect.objects.using("other"), []

    async def create():
        await DjangoEffect.objects.acreate(name="handler")

    @queue.on("placed")
    def handle(event):
        async_to_sync(create)()
        seen.append(in_thread(DjangoEffect.objects.count))
        seen.extend(effect.name for effect in others.iterator())
        with transaction.atomic("other"):
            with suppress(Exception), transaction.atomic("other"):
                connections["other"].cursor().execute("SELECT 1 / 0")
            seen.append(others.count())
            with outside():
                others.create(name="meant")
        transaction.on_commit(lambda: others.create(name="on_commit"))

    shop.put("1")
    shop.work(queue)
    assert (seen, shop.effects(), shop.errors()) == ([0, "old", 1], ["handler"], {})
    assert names_in(other_database) == ["meant", "old", "on_commit"]


@pytest.mark.parametrize("is_meant", [False, True])
def test_a_hook_can_mean_the_writes_of_a_whole_queue_but_the_code_that_starts_it_cannot(shop, other_database, is_meant):
    queue = django.Queue(shop.queue)
    queue.on("placed")(lambda event: DjangoEffect.objects.using("other").create(name="1"))
    if is_meant:
        queue.around(lambda event: outside())
    shop.put("1")
    with outside():
        shop.work(queue)
    assert (names_in(other_database), list(shop.errors())) == ((["1"], []) if is_meant else ([], ["1"]))


def queue_of(client, name):
    if client == "sqlalchemy":
        return Queue(name, sessionmaker(create_engine("postgresql+psycopg://")))
    return django.Queue(name) if client == "django" else pg_outbox.psycopg.Queue(name, psycopg.connect)


OWN_WRITES = {
    "django model": lambda name: DjangoEffect.objects.create(name=name),
    "django mirror": lambda name: DjangoEffect.objects.using("replica").create(name=name),
    "django raw": lambda name: hidden_write_of_django("default", name),
    "django locking": lambda name: connections["default"].cursor().execute(LOCKING_WRITE, [name]),
    "django event": lambda name: django.enqueue("invoice", name, "issued", {}),
    "sqlalchemy add": lambda name, session: session.add(Effect(name=name)),
    "sqlalchemy insert": lambda name, session: session.execute(insert(Effect).values(name=name)),
    "sqlalchemy raw": lambda name, session: session.execute(text(HIDDEN_WRITE.format(name))),
    "psycopg insert": lambda name, connection: connection.execute("INSERT INTO effects VALUES (%s)", [name]),
    "psycopg comment": lambda name, connection: connection.execute(f"-- it's\nINSERT INTO effects VALUES ('{name}')"),
    "psycopg with": lambda name, connection: connection.execute(HIDDEN_WRITE.format(name)),
    "psycopg raw event": lambda name, connection: connection.execute("\n select outbox.enqueue('a', '1', 'b', '{}')"),
    "psycopg event": lambda name, connection: pg_outbox.psycopg.enqueue(connection, "invoice", name, "issued", {}),
}


@pytest.mark.parametrize("way", OWN_WRITES)
def test_outside_refuses_a_write_that_would_be_undone_with_the_attempt(shop, way):
    """A hook that allows the writes of the whole queue does not speak for the handler's own."""
    queue = queue_of(way.split()[0], shop.queue)
    queue.around(lambda event: outside() if event.aggregate_id != "careless" else nullcontext())

    @queue.on("placed")
    def handle(event, *handle):
        with nullcontext() if event.aggregate_id == "usual" else outside():
            OWN_WRITES[way](event.aggregate_id, *handle)

    shop.put("careless", "in a hook", "usual")
    shop.work(queue)
    errors = {name: "second connection" in error for name, error in shop.errors().items()}
    assert errors == {"careless": True, "in a hook": True}
    assert shop.effects() == ([] if way.endswith("event") else ["usual"])


def test_outside_can_read_the_handlers_own_writes_and_copy_them(shop, other_database):
    queue = django.Queue(shop.queue)

    @queue.on("placed")
    def handle(event):
        DjangoEffect.objects.create(name="before")
        with outside():
            DjangoEffect.objects.using("other").create(name=DjangoEffect.objects.get().name)
        DjangoEffect.objects.create(name="after")

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), names_in(other_database)) == (["after", "before"], ["before"])


def lock_with_django():
    return DjangoEffect.objects.select_for_update().get().name


OWN_READS = {
    "django": lock_with_django,
    "sqlalchemy": lambda session: session.scalar(select(Effect.name).with_for_update(read=True)),
    "psycopg": lambda connection: connection.execute(
        "SELECT name FROM effects WHERE name <> '; DELETE FROM effects' /* (INSERT INTO x) */ FOR UPDATE"
    ).fetchone()[0],
}


@pytest.mark.parametrize("client", OWN_READS)
def test_outside_can_lock_a_row_on_the_handlers_own_connection(shop, client):
    queue, seen = queue_of(client, shop.queue), []

    @queue.on("placed")
    def handle(event, *handle):
        with outside():
            seen.append(OWN_READS[client](*handle))

    shop.connection.execute("INSERT INTO effects VALUES ('old')")
    shop.put("1")
    shop.work(queue)
    assert (seen, shop.errors()) == (["old"], {})


@pytest.mark.parametrize("way", ["change", "delete"])
def test_outside_refuses_a_change_that_the_handlers_session_would_flush_later(shop, way):
    queue = queue_of("sqlalchemy", shop.queue)
    queue.around(lambda event, session: outside(), pass_transaction=True)

    @queue.on("placed")
    def handle(event, session):
        row = session.get(Effect, event.aggregate_id)
        with outside() if event.aggregate_id == "inside" else nullcontext():
            session.delete(row) if way == "delete" else setattr(row, "name", f"changed {row.name}")
        with outside():
            pass

    shop.connection.execute("INSERT INTO effects VALUES ('inside'), ('before')")
    shop.put("inside", "before")
    shop.work(queue)
    assert {name: "second connection" in error for name, error in shop.errors().items()} == {"inside": True}
    assert shop.effects() == (["inside"] if way == "delete" else ["changed before", "inside"])


def test_a_handler_can_change_a_row_while_its_task_is_in_outside(shop):
    queue = AsyncQueue(shop.queue, async_sessionmaker(create_async_engine("postgresql+psycopg://")))

    async def wait_outside():
        with outside():
            await asyncio.sleep(0)

    @queue.on("placed")
    async def handle(event, session):
        row = await session.get(Effect, "old")
        task = asyncio.create_task(wait_outside())
        await asyncio.sleep(0)
        row.name = "new"
        await task

    shop.connection.execute("INSERT INTO effects VALUES ('old')")
    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["new"], {})


def test_outside_refuses_the_write_of_a_hook_that_would_be_undone_with_its_failed_handler(shop):
    queue = django.Queue(shop.queue)
    queue.on("placed")(lambda event: 1 / int(event.aggregate_id))

    @queue.around
    @contextmanager
    def audit(event):
        with outside():
            try:
                yield
            finally:
                DjangoEffect.objects.create(name=event.aggregate_id)

    shop.put("0", "1")
    shop.work(queue)
    assert {name: "second connection" in error for name, error in shop.errors().items()} == {"0": True}
    assert shop.effects() == ["1"]


def test_a_handler_of_the_log_can_store_the_failure_of_an_attempt(shop, engine, other_database):
    other = create_engine(engine.url.set(database="other"))
    queue = Queue(shop.queue, sessionmaker(engine))
    queue.on("placed")(lambda event, session: 1 / 0)
    to_database = logging.Handler(logging.ERROR)
    to_database.emit = lambda record: by_engine(other, record.aggregate_id)
    shop.put("1")
    with patch.object(logging.getLogger("pg_outbox"), "handlers", [to_database]):
        shop.work(queue)
    other.dispose()
    assert names_in(other_database) == ["1"]


def enqueue_with_psycopg(name):
    with psycopg.connect() as connection:
        pg_outbox.psycopg.enqueue(connection, "invoice", name, "issued", {})


def enqueue_with_asyncpg(name):
    import asyncpg

    from pg_outbox.asyncpg import aenqueue

    async def enqueue():
        connection = await asyncpg.connect()
        try:
            async with connection.transaction():
                await aenqueue(connection, "invoice", name, "issued", {})
        finally:
            await connection.close()

    asyncio.run(enqueue())


def enqueue_with_django(name):
    with transaction.atomic("tenants"):
        django.enqueue("invoice", name, "issued", {}, using="tenants")


@pytest.mark.parametrize("enqueue", [enqueue_with_psycopg, enqueue_with_asyncpg, enqueue_with_django])
def test_an_event_in_a_second_transaction_must_be_meant(shop, enqueue):
    if enqueue is enqueue_with_asyncpg:
        pytest.importorskip("asyncpg")
    queue = handle_with(pg_outbox.psycopg.Queue(shop.queue, psycopg.connect), lambda name: enqueue(shop.queue + name))
    shop.put("careless", "catches", "meant")
    shop.work(queue)
    query = "SELECT aggregate_id FROM outbox.events WHERE starts_with(aggregate_id, %s)"
    assert shop.connection.execute(query, [shop.queue]).fetchall() == [(shop.queue + "meant",)]
    assert sorted(shop.errors()) == ["careless", "catches"]


def test_a_delivery_refuses_the_same_write(shop, engine):
    queue = handle_with(Queue(shop.queue, sessionmaker(engine)), lambda name: by_autocommit(engine, name))
    with Session(engine) as session, pytest.raises(OutsideTransaction):
        queue.deliver(session, "order", 1, "placed", {})
    by_autocommit(engine, "test")
    assert shop.effects() == ["test"]
