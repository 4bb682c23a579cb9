from contextlib import asynccontextmanager
from functools import partial

import psycopg
from steps import COUNT, INSERT

import pg_outbox.psycopg
from pg_outbox.psycopg import AsyncQueue, Queue, aenqueue, enqueue

WRITE = INSERT.format("%s, %s, %s, %s, %s")


def connect_with(kind, options):
    return partial(kind.connect, options["url"], **({"prepare_threshold": None} if options["pooler"] else {}))


class Client:
    """It keeps one cursor for its writes, so that a kept cursor is tested too."""

    is_async = False

    @classmethod
    def set_up(cls, options):
        cls.queue_name, cls.connect = options["queue"], staticmethod(connect_with(psycopg.Connection, options))

    @classmethod
    def create_queue(cls, name, ignore_unknown):
        return Queue(name, cls.connect, ignore_unknown=ignore_unknown)

    @classmethod
    @asynccontextmanager
    async def rolled_back(cls):
        with cls.connect() as connection, connection.transaction(force_rollback=True):
            yield cls(connection)

    @classmethod
    @asynccontextmanager
    async def committed(cls):
        with cls.connect() as connection:
            yield cls(connection)

    def __init__(self, connection):
        self.connection, self.cursor = connection, connection.cursor()

    async def write(self, row):
        self.cursor.execute(WRITE, list(row.values()))

    async def add(self, row):
        self.connection.execute(WRITE, list(row.values()))

    async def sql(self, text):
        self.connection.execute(text)

    async def commit(self):
        self.connection.commit()

    async def rollback(self):
        self.connection.rollback()

    async def reconnect(self):
        pass

    async def repository(self, work):
        with self.connection.transaction():
            await work()

    async def enqueue(self, *event, **options):
        enqueue(self.connection, *event, **options)

    async def enqueued_events(self):
        return pg_outbox.psycopg.enqueued_events(self.connection)

    async def write_outside(self, row):
        async with self.committed() as other:
            await other.write(row)

    async def read_outside(self):
        async with self.committed() as other:
            await other.sql(COUNT)

    async def enqueue_outside(self, *event):
        with self.connect(autocommit=True) as connection:
            enqueue(connection, *event)


class AsyncClient:
    is_async = True

    @classmethod
    def set_up(cls, options):
        cls.queue_name, cls.connect = options["queue"], staticmethod(connect_with(psycopg.AsyncConnection, options))

    @classmethod
    def create_queue(cls, name, ignore_unknown):
        return AsyncQueue(name, cls.connect, ignore_unknown=ignore_unknown)

    @classmethod
    @asynccontextmanager
    async def rolled_back(cls):
        async with await cls.connect() as connection, connection.transaction(force_rollback=True):
            yield cls(connection)

    @classmethod
    @asynccontextmanager
    async def committed(cls):
        async with await cls.connect() as connection:
            yield cls(connection)

    def __init__(self, connection):
        self.connection = connection

    async def write(self, row):
        async with self.connection.cursor() as cursor:
            await cursor.execute(WRITE, list(row.values()))

    async def add(self, row):
        await self.connection.execute(WRITE, list(row.values()))

    async def sql(self, text):
        await self.connection.execute(text)

    async def commit(self):
        await self.connection.commit()

    async def rollback(self):
        await self.connection.rollback()

    async def reconnect(self):
        pass

    async def repository(self, work):
        async with self.connection.transaction():
            await work()

    async def enqueue(self, *event, **options):
        await aenqueue(self.connection, *event, **options)

    async def enqueued_events(self):
        return await pg_outbox.psycopg.aenqueued_events(self.connection)

    async def write_outside(self, row):
        async with self.committed() as other:
            await other.write(row)

    async def read_outside(self):
        async with self.committed() as other:
            await other.sql(COUNT)

    async def enqueue_outside(self, *event):
        async with await self.connect(autocommit=True) as connection:
            await aenqueue(connection, *event)
