from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing
from contextvars import copy_context
from functools import cache

import django
from django.conf import settings
from django.db import close_old_connections, connections, models, transaction
from steps import INSERT

import pg_outbox.django
from pg_outbox.django import Queue, enqueue


@cache
def effects():
    """A model can be defined only after django.setup()."""

    class Effect(models.Model):
        n = models.BigAutoField(primary_key=True)
        queue = models.TextField()
        aggregate = models.TextField()
        event = models.UUIDField()
        attempt = models.IntegerField()
        name = models.TextField()

        class Meta:
            app_label = "contract"
            db_table = "effects"

    return Effect.objects


def in_thread(work):
    """The thread has a connection of its own, and the caller's context, as with asyncio.to_thread()."""

    def run():
        with closing(connections["default"]):
            work()

    with ThreadPoolExecutor() as executor:
        executor.submit(copy_context().run, run).result()


class Client:
    """The handle is the connection of the handler's thread. A branch uses its cursor, because the ORM opens another."""

    is_async = False

    @classmethod
    def set_up(cls, options):
        database = {name.upper(): options[name] for name in ("host", "port", "user", "password")}
        database |= {"ENGINE": "django.db.backends.postgresql", "NAME": options["database"]}
        settings.configure(DATABASES={"default": database}, LOGGING_CONFIG=None)
        django.setup()
        effects()
        cls.queue_name = options["queue"]

    @classmethod
    def create_queue(cls, name, ignore_unknown):
        return Queue(name, ignore_unknown=ignore_unknown)

    @classmethod
    @asynccontextmanager
    async def rolled_back(cls):
        with transaction.atomic():
            yield cls()
            transaction.set_rollback(True)

    @classmethod
    @asynccontextmanager
    async def committed(cls):
        with closing(connections["default"]), transaction.atomic():
            yield cls()

    def __init__(self, connection=None):
        self.connection = connection or connections["default"]

    async def write(self, row):
        if connections["default"] is self.connection:
            effects().create(**row)
        else:
            self.connection.cursor().execute(INSERT.format("%s, %s, %s, %s, %s"), list(row.values()))

    add = write

    async def sql(self, text):
        with self.connection.cursor() as cursor:
            cursor.execute(text)

    def add_callback(self):
        """A callback uses the connection after the commit, when a pooler may have given the session away."""
        transaction.on_commit(lambda: effects().exists())

    async def commit(self):
        self.connection.commit()

    async def rollback(self):
        self.connection.rollback()

    async def reconnect(self):
        close_old_connections()
        self.connection.close()
        self.connection.connect()

    async def repository(self, work):
        with transaction.atomic():
            await work()

    async def enqueue(self, *event, **options):
        enqueue(*event, **options)

    async def enqueued_events(self):
        return pg_outbox.django.enqueued_events()

    async def write_outside(self, row):
        in_thread(lambda: effects().create(**row))

    async def read_outside(self):
        in_thread(effects().count)

    async def enqueue_outside(self, *event):
        in_thread(lambda: enqueue(*event))
