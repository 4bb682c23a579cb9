"""Nothing of one attempt reaches the next, and nothing from connecting is lost. The common suite has plain cases."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from queue import SimpleQueue
from uuid import uuid4

import psycopg
import pytest
from django.db import connection as django_connection
from django.db import connections, models, transaction
from django.db.backends.signals import connection_created
from sqlalchemy import create_engine, event, func, select, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker
from sqlalchemy_models import Effect

import pg_outbox.django
import pg_outbox.psycopg
import pg_outbox.sqlalchemy
from pg_outbox import Snooze, Worker
from pg_outbox._core.sql import Statement
from pg_outbox._driver.leftovers import Leftovers

STATE = "SELECT current_user::text, current_setting('search_path'), current_setting('app.tenant', true)"
LITTER = "SET ROLE NONE; SET search_path = acme, public; SET app.tenant = 'acme'"
LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 4711"


@pytest.fixture
def role(shop):
    name = f"r{uuid4().hex}"
    shop.connection.execute(f"CREATE ROLE {name} SUPERUSER")
    return name


def test_what_connect_has_set_holds_for_each_attempt(shop, role):
    def connect():
        connection = psycopg.connect()
        connection.execute("SELECT set_config(%s, %s, false)", ["app.tenant", "nobody"])
        connection.execute(f"SET ROLE {role}; SET search_path = shop, public")
        return connection

    queue, seen = pg_outbox.psycopg.Queue(shop.queue, connect), []

    @queue.on("placed")
    def handle(event, connection):
        seen.append(connection.execute(STATE).fetchone())
        connection.execute(LITTER)

    shop.put(1, 2)
    shop.work(queue)
    assert seen == [(role, "shop, public", "nobody")] * 2


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_an_engine_keeps_its_settings_after_a_failed_flush(shop, role, driver):
    engine = create_engine(f"postgresql+{driver}://")
    queue, seen = pg_outbox.sqlalchemy.Queue(shop.queue, sessionmaker(engine)), []

    @event.listens_for(engine, "connect")
    def set_up(connection, record):
        connection.cursor().execute(f"SET ROLE {role}; SET search_path = shop, public; SET\napp.tenant = nobody")
        connection.commit()

    @queue.on("placed")
    def handle(event, session):
        seen.append(tuple(session.execute(text(f"{STATE}, ({LOCKS})")).one()))
        session.execute(text(f"{LITTER}; SELECT pg_advisory_lock(4711)"))
        session.add(Effect(name="same"))

    shop.put(1, 2, 3)
    shop.work(queue)
    assert seen == [(role, "shop, public", "nobody", 0)] * 3
    assert (shop.effects(), sorted(shop.errors())) == (["same"], ["2", "3"])


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_an_async_engine_keeps_a_custom_setting_of_its_listener(shop, driver):
    pytest.importorskip(driver)
    engine = create_async_engine(f"postgresql+{driver}://")
    queue, seen = pg_outbox.sqlalchemy.AsyncQueue(shop.queue, async_sessionmaker(engine)), []

    @event.listens_for(engine.sync_engine, "connect")
    def set_up(connection, record):
        connection.cursor().execute("SET app.tenant = 'nobody'")

    @queue.on("placed")
    async def handle(event, session):
        seen.append(await session.scalar(text("SELECT current_setting('app.tenant')")))
        await session.execute(text("SET app.tenant = 'acme'"))

    shop.put(1, 2)
    shop.work(queue)
    assert seen == ["nobody"] * 2


def test_django_keeps_the_custom_settings_of_connection_created(shop, django_db_blocker):
    queue, seen = pg_outbox.django.Queue(shop.queue), []
    shop.connection.execute(f"""
        CREATE FUNCTION {shop.queue}() RETURNS text LANGUAGE sql AS $$SELECT set_config('app.region', 'eu', false)$$""")

    def set_up(connection, **_):
        with connection.cursor() as cursor:
            cursor.execute(f"SET app.tenant = 'nobody'; SELECT public.{shop.queue}()")

    @queue.on("placed")
    def handle(event):
        with django_connection.cursor() as cursor:
            cursor.execute("SELECT current_setting('app.tenant'), current_setting('app.region')")
            seen.append(cursor.fetchone())
            cursor.execute("SET app.tenant = 'acme'; SET app.region = 'us'")

    shop.put(1, 2)
    connection_created.connect(set_up)
    try:
        with django_db_blocker.unblock():
            shop.work(queue)
    finally:
        connection_created.disconnect(set_up)
    assert seen == [("nobody", "eu")] * 2


def test_django_runs_the_callbacks_of_an_attempt_that_costs_a_pooled_session(shop, django_db_blocker, monkeypatch):
    # Behind a pooler, the server's process id differs from the one that the driver has got.
    monkeypatch.setattr("pg_outbox._adapters.django.BACKEND_PID", Statement("SELECT 0"))
    queue, called = pg_outbox.django.Queue(shop.queue), []

    def callback(aggregate_id):
        with django_connection.cursor() as cursor:
            cursor.execute("SELECT %s::text", [aggregate_id])
            called.append(cursor.fetchone()[0])

    @queue.on("placed")
    def handle(event):
        with django_connection.cursor() as cursor:
            cursor.execute("SET app.tenant = 'acme'")
        transaction.on_commit(partial(callback, event.aggregate_id))

    shop.put(1, 2)
    with django_db_blocker.unblock():
        shop.work(queue)
    assert (sorted(called), shop.errors()) == (["1", "2"], {})


def run_twice(shop, connect, statement, values=None):
    """Returns the setting app.tenant that each of two handlers has found, and the number of their connections."""
    queue, seen = pg_outbox.psycopg.Queue(shop.queue, connect), []

    @queue.on("placed")
    def handle(event, connection):
        seen.append(connection.execute("SELECT current_setting('app.tenant', true), pg_backend_pid()").fetchone())
        connection.execute(statement, values)

    shop.put(1, 2)
    shop.work(queue)
    assert shop.errors() == {}
    return [tenant or "" for tenant, _ in seen], len({pid for _, pid in seen})


@pytest.fixture
def functions(shop):
    shop.connection.execute("""
        CREATE FUNCTION set_variable(name text, value text) RETURNS text
            RETURN set_config('app.' || name, value, false);
        CREATE FUNCTION enter(tenant text) RETURNS text LANGUAGE sql AS $$SELECT set_variable('tenant', tenant)$$;
        CREATE FUNCTION on_visit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM enter('acme'); RETURN NEW; END$$;
        CREATE TABLE visits ();
        CREATE TRIGGER visit AFTER INSERT ON visits EXECUTE FUNCTION on_visit()""")
    yield
    shop.connection.execute("DROP TABLE visits; DROP FUNCTION on_visit, enter, set_variable")


@pytest.mark.parametrize("statement", ["SELECT 1", "SELECT enter('acme')", "INSERT INTO visits DEFAULT VALUES"])
def test_a_function_can_set_a_setting_on_connecting_and_in_a_handler(shop, functions, statement):
    def connect():
        connection = psycopg.connect()
        connection.execute("SELECT enter('nobody')")
        return connection

    assert run_twice(shop, connect, statement)[0] == ["nobody"] * 2


def test_the_application_can_have_a_function_named_set_config(shop, functions):
    shop.connection.execute("CREATE FUNCTION public.set_config(key text, value text) RETURNS text RETURN value")
    try:
        assert run_twice(shop, psycopg.connect, "SELECT enter('acme')") == (["", ""], 2)
    finally:
        shop.connection.execute("DROP FUNCTION public.set_config(text, text)")


def test_a_worker_reads_many_functions_once_and_in_no_transaction(shop, monkeypatch):
    learn, open_transactions = Leftovers.learn, []
    query = "SELECT count(*) FROM pg_stat_activity WHERE application_name = %s AND xact_start IS NOT NULL"

    def watched_learn(leftovers, sources):
        open_transactions.append(shop.connection.execute(query, [shop.queue]).fetchone()[0])
        learn(leftovers, sources)

    monkeypatch.setattr(Leftovers, "learn", watched_learn)
    queue, seen = pg_outbox.psycopg.Queue(shop.queue, partial(psycopg.connect, application_name=shop.queue)), []

    @queue.on("placed")
    def handle(event, connection):
        seen.append(connection.execute("SELECT current_setting('app.tenant', true)").fetchone()[0])
        connection.execute("SELECT many.f0()")

    async def work():
        async with Worker(queue, concurrency=4, until_idle=True) as worker:
            await worker.wait()

    update = "UPDATE effects SET name = name"
    bodies = ["PERFORM many.f1200()", *[update] * 1199, f"{update}; SET app.tenant = 1"]
    shop.connection.execute("CREATE SCHEMA many")
    try:
        for number, body in enumerate(bodies):
            source = f"BEGIN {body}; END"
            shop.connection.execute(f"CREATE FUNCTION many.f{number}() RETURNS void LANGUAGE plpgsql AS '{source}'")
        shop.put(*range(8))
        asyncio.run(work())
    finally:
        shop.connection.execute("DROP SCHEMA many CASCADE")
    assert (open_transactions, seen) == ([0], [None] * 8)


def test_a_worker_does_not_wait_for_the_applications_executor(shop):
    queue, release = pg_outbox.psycopg.Queue(shop.queue, psycopg.connect), threading.Event()
    queue.on("placed")(lambda event, connection: release.set())

    async def work():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        busy = asyncio.create_task(asyncio.to_thread(release.wait, 20))
        async with Worker(queue, until_idle=True) as worker:
            await worker.wait()
        return await busy

    shop.put("1")
    assert asyncio.run(work())


async def test_a_cancelled_search_of_the_functions_does_not_block_the_event_loop(monkeypatch):
    has_begun, may_end, outcomes = threading.Event(), threading.Event(), SimpleQueue()

    def learn_slowly(leftovers, sources):
        has_begun.set()
        outcomes.put(may_end.wait(10))

    async def fetch_nothing(statement):
        return []

    monkeypatch.setattr(Leftovers, "learn", learn_slowly)
    reading = asyncio.create_task(Leftovers().read(fetch_nothing))
    await asyncio.to_thread(has_begun.wait)
    reading.cancel()
    await asyncio.wait([reading])
    may_end.set()
    assert await asyncio.to_thread(outcomes.get)


def test_a_locked_table_that_a_function_reads_does_not_stop_the_worker(shop, functions):
    shop.connection.execute("CREATE FUNCTION count_visits() RETURNS bigint RETURN (SELECT count(*) FROM visits)")
    try:
        with psycopg.connect() as migration:
            migration.execute("LOCK visits")
            assert run_twice(shop, psycopg.connect, "SELECT enter('acme')") == (["", ""], 2)
    finally:
        shop.connection.execute("DROP FUNCTION count_visits")


@pytest.mark.parametrize(
    ("body", "sessions"),
    [
        ("SELECT set_config('app.tenant', tenant, true)", 1),
        ("SELECT set_config('app.other', tenant, true); SELECT set_config('app.tenant', tenant, false)", 2),
        ("SELECT pg_try_advisory_lock(4711)", 2),
        ("SELECT enter(tenant)", 2),
        ("INSERT INTO visits DEFAULT VALUES", 2),
    ],
)
def test_a_function_in_standard_sql_costs_a_connection_only_if_its_effect_lasts(shop, functions, body, sessions):
    shop.connection.execute(f"CREATE PROCEDURE standard(tenant text) BEGIN ATOMIC {body}; END")
    try:
        assert run_twice(shop, psycopg.connect, "CALL standard('acme')") == (["", ""], sessions)
    finally:
        shop.connection.execute("DROP PROCEDURE standard")


@pytest.mark.parametrize(
    ("statement", "values"),
    [
        ("/* why */ set session app.tenant = 'acme'", None),
        ("SELECT 1; -- why\nSET app.tenant TO 'acme'", None),
        ("-- update tenant\nSET app.tenant TO 'acme'", None),
        ("DO $$ BEGIN SET app.tenant = 'acme'; END $$", None),
        ("DO $$ BEGIN EXECUTE format('SET app.%I = acme', 'tenant'); END $$", None),
        ("SELECT set_config('app.other', 'x', true), set_config('app.tenant', concat('acme', true), false)", None),
        ("SELECT %s, set_config(%s, %s, %s)", [True, "app.tenant", "acme", False]),
        ("RESET ALL", None),
        ("SELECT pg_try_advisory_lock(4711)", None),
        ("CREATE TEMP TABLE scratch ()", None),
        ("SELECT 1 INTO TEMPORARY scratch", None),
        ("CREATE TABLE pg_temp.scratch ()", None),
        ("DECLARE kept CURSOR WITH HOLD FOR SELECT 1", None),
        ("PREPARE kept AS SELECT 1", None),
        ("LISTEN gossip", None),
    ],
)
def test_a_statement_that_outlasts_its_transaction_ends_the_session(shop, statement, values):
    assert run_twice(shop, psycopg.connect, statement, values) == (["", ""], 2)


@pytest.mark.parametrize(
    ("statement", "values"),
    [
        ("SET LOCAL app.tenant = 'acme'; SET CONSTRAINTS ALL DEFERRED", None),
        ("UPDATE effects\nSET name = 'reset it' WHERE false", None),
        ("SELECT set_config('app.tenant', concat('acme', ')'), TRUE)", None),
        ("SELECT %s, set_config(%s, %s, %s)", [False, "app.tenant", "acme", True]),
        ("SELECT pg_advisory_xact_lock(4711)", None),
        ("CREATE TEMP TABLE scratch () ON COMMIT DROP", None),
    ],
)
def test_a_statement_that_ends_with_its_transaction_costs_no_connection(shop, statement, values):
    assert run_twice(shop, psycopg.connect, statement, values) == (["", ""], 1)


def test_a_local_setting_of_sqlalchemy_and_a_failed_flush_cost_no_connection(shop):
    queue, pids = pg_outbox.sqlalchemy.Queue(shop.queue, sessionmaker(create_engine("postgresql+psycopg://"))), set()

    @queue.on("placed")
    def handle(event, session):
        pids.add(session.scalar(select(func.pg_backend_pid(), func.set_config("app.tenant", "acme", True))))
        session.add(Effect(name="same"))

    shop.put(1, 2, 3)
    shop.work(queue)
    assert (len(pids), shop.effects(), sorted(shop.errors())) == (1, ["same"], ["2", "3"])


def test_a_hook_that_remembers_its_setting_stays_right(shop):
    queue, seen = pg_outbox.sqlalchemy.Queue(shop.queue, sessionmaker(create_engine("postgresql+psycopg://"))), []

    @queue.around(pass_transaction=True)
    @contextmanager
    def set_once(event, session):
        if "tenant" not in session.connection().info:
            session.execute(text("SET app.tenant = 'acme'"))
            session.connection().info["tenant"] = "acme"
        yield

    @queue.on("placed")
    def handle(event, session):
        seen.append(session.scalar(text("SELECT current_setting('app.tenant')")))
        if event.aggregate_id == "1":
            raise ValueError("no")

    shop.put(1, 2, 3)
    shop.work(queue)
    assert (seen, list(shop.errors())) == (["acme"] * 3, ["1"])


def test_a_backend_that_remembers_its_search_path_stays_right_on_one_connection(shop, django_db_blocker):
    queue, seen = pg_outbox.django.Queue(shop.queue, using="schemas"), []

    @queue.on("placed")
    def handle(event):
        with connections["schemas"].cursor() as cursor:
            cursor.execute("SELECT current_setting('search_path'), pg_backend_pid()")
            seen.append(cursor.fetchone())
        if event.aggregate_id == "1":
            raise ValueError("no")

    shop.put(1, 2, 3)
    with django_db_blocker.unblock():
        shop.work(queue)
    assert seen == [("acme, public", seen[0][1])] * 3


def test_snoozes_and_halved_batches_cost_no_connection(shop):
    queue, pids = pg_outbox.psycopg.Queue(shop.queue, psycopg.connect), []

    @queue.on_batch("placed")
    def handle(events, connection):
        pids.append(connection.info.backend_pid)
        if len(pids) < 4:
            raise Snooze(0)
        (event,) = events
        connection.execute("INSERT INTO effects VALUES (%s)", [event.aggregate_id])

    shop.put(1, 2, 3, 4)
    shop.work(queue)
    assert (shop.effects(), len(set(pids))) == (["1", "2", "3", "4"], 1)


def test_a_branch_that_outlasts_its_handler_cannot_use_the_next_transaction(shop):
    """The driver's block is no part of the seal, so only a new connection keeps its end away from the next handler."""
    queue = pg_outbox.psycopg.Queue(shop.queue, psycopg.connect)
    has_begun, may_go_on, outcomes = threading.Event(), threading.Event(), []

    def branch(connection):
        block = connection.cursor().copy("COPY effects FROM STDIN")
        has_begun.set()
        may_go_on.wait()
        try:
            with block as copy:
                copy.write_row(["stray"])
        except psycopg.OperationalError:
            outcomes.append("refused")

    @queue.on("placed")
    def handle(event, connection):
        if event.aggregate_id == "1":
            outcomes.append(threading.Thread(target=partial(branch, connection)))
            outcomes[0].start()
            has_begun.wait()
            raise ValueError("no")
        may_go_on.set()
        outcomes[0].join()

    shop.put(1, 2)
    shop.work(queue)
    assert (shop.effects(), outcomes[1:]) == ([], ["refused"])


def test_a_statement_that_a_migration_has_outdated_fails_only_once(shop):
    queue, table = pg_outbox.psycopg.Queue(shop.queue, partial(psycopg.connect, prepare_threshold=0)), shop.queue
    shop.connection.execute(f"CREATE TABLE {table} (a integer)")
    queue.on("placed")(lambda event, connection: connection.execute(f"SELECT * FROM {table}"))

    @queue.around
    @contextmanager
    def migrate(event):
        if event.aggregate_id == "2":
            shop.connection.execute(f"ALTER TABLE {table} ADD b integer")
        yield

    shop.put(1, 2, 3)
    shop.work(queue)
    assert list(shop.errors()) == ["2"]


def test_a_setting_lasts_for_djangos_callbacks_and_no_longer(shop, django_db_blocker):
    queue, seen = pg_outbox.django.Queue(shop.queue), []

    def look_and_set(tenant):
        with django_connection.cursor() as cursor:
            cursor.execute(f"SELECT coalesce(current_setting('app.tenant', true), ''), ({LOCKS})")
            seen.append(cursor.fetchone())
            cursor.execute(f"SET app.tenant = '{tenant}'; SELECT pg_advisory_lock(4711)")

    @queue.on("placed")
    def handle(event):
        look_and_set("handler")
        transaction.on_commit(partial(look_and_set, "callback"))

    shop.put(1, 2)
    with django_db_blocker.unblock():
        shop.work(queue)
    assert seen == [("", 0), ("handler", 1)] * 2


@pytest.mark.parametrize("fails", [False, True])
def test_a_tenant_of_django_multitenant_does_not_reach_the_next_handler(shop, django_db_blocker, fails):
    pytest.importorskip("django_multitenant")
    from django_multitenant.models import TenantModel
    from django_multitenant.utils import set_current_tenant

    class Account(TenantModel):
        is_billed = models.BooleanField()

        class Meta:
            app_label = db_table = shop.queue

        class TenantMeta:
            tenant_field_name = "id"

    shop.connection.execute(f"CREATE TABLE {shop.queue} AS SELECT id, false AS is_billed FROM generate_series(1, 2) id")
    queue = pg_outbox.django.Queue(shop.queue)

    @queue.on("placed")
    def handle(event):
        if event.aggregate_id == "all":
            Account.objects.update(is_billed=True)
            return
        set_current_tenant(Account.objects.get(id=event.aggregate_id))
        if fails:
            raise ValueError("no")

    shop.put(1, "all")
    with django_db_blocker.unblock():
        shop.work(queue)
    assert shop.connection.execute(f"SELECT id FROM {shop.queue} WHERE is_billed ORDER BY 1").fetchall() == [(1,), (2,)]
