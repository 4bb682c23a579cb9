"""A worker keeps its connections, and nothing of one attempt reaches the next. The common suite has the plain cases."""

import threading
from contextlib import contextmanager
from functools import partial
from uuid import uuid4

import psycopg
import pytest
from django.db import connection as django_connection
from django.db import models, transaction
from django.db.backends.signals import connection_created
from sqlalchemy import create_engine, event, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker
from sqlalchemy_models import Effect

import pg_outbox.django
import pg_outbox.psycopg
import pg_outbox.sqlalchemy
from pg_outbox import Snooze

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
def test_an_engine_keeps_its_settings_and_its_connection_after_a_failed_flush(shop, role, driver):
    engine = create_engine(f"postgresql+{driver}://")
    queue, seen = pg_outbox.sqlalchemy.Queue(shop.queue, sessionmaker(engine)), []

    @event.listens_for(engine, "connect")
    def set_up(connection, record):
        connection.cursor().execute(f"SET ROLE {role}; SET search_path = shop, public; SET\napp.tenant = nobody")
        connection.commit()

    @queue.on("placed")
    def handle(event, session):
        seen.append(tuple(session.execute(text(f"{STATE}, pg_backend_pid(), ({LOCKS})")).one()))
        session.execute(text(f"{LITTER}; SELECT pg_advisory_lock(4711)"))
        session.add(Effect(name="same"))

    shop.put(1, 2, 3)
    shop.work(queue)
    assert seen == [(role, "shop, public", "nobody", seen[0][3], 0)] * 3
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
