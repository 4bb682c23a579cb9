"""Django's settings, and a queue with a table for the effects of its handlers. libpq's variables name the database."""

import asyncio
import os
from uuid import uuid4

import psycopg
import pytest
from django.conf import settings
from psycopg.types.json import Jsonb

from pg_outbox import Worker

EFFECTS = "CREATE TABLE IF NOT EXISTS effects (name text PRIMARY KEY); DELETE FROM effects"

# That folder has a Django project of its own.
collect_ignore = ["admin"]


def pytest_configure():
    default = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
    settings.configure(
        DATABASES={
            "default": default,
            "replica": default | {"TEST": {"MIRROR": "default"}},
            "other": default | {"NAME": "other"},
            "tenants": default | {"ENGINE": "tenant_backend"},
            "schemas": default | {"ENGINE": "schema_backend"},
        }
    )


@pytest.fixture(scope="session")
def django_db_setup():
    """pytest-django must use the database as it is."""


class Shop:
    """A queue that parks a message at its first failure. This connection sees only what is committed."""

    def __init__(self, connection):
        self.connection, self.queue = connection, f"q{uuid4().hex}"
        connection.execute(EFFECTS)
        connection.execute("SELECT outbox.subscribe_queue('OUTBOX', %s, max_attempts => 1)", [self.queue])

    def put(self, *aggregate_ids, payload=None):
        for aggregate_id in aggregate_ids:
            values = [self.queue, aggregate_id, Jsonb(payload or {})]
            self.connection.execute("SELECT outbox.put_message(%s, 'order', %s::text, 'placed', %s)", values)

    def work(self, queue):
        """Handles all messages, one after the other."""

        async def run():
            async with Worker(queue, concurrency=1, until_idle=True) as worker:
                await worker.wait()

        asyncio.run(run())

    def effects(self):
        return [name for (name,) in self.connection.execute("SELECT name FROM effects ORDER BY name")]

    def errors(self):
        query = "SELECT aggregate_id, last_error FROM outbox.parked_messages WHERE durable = %s"
        return dict(self.connection.execute(query, [self.queue]).fetchall())


@pytest.fixture
def shop():
    with psycopg.connect(autocommit=True) as connection:
        shop = Shop(connection)
        yield shop
        connection.execute("SELECT outbox.unsubscribe('OUTBOX', %s, forget => true)", [shop.queue])


@pytest.fixture
def other_database():
    with psycopg.connect(dbname="other", autocommit=True) as connection:
        connection.execute(EFFECTS)
        yield connection
