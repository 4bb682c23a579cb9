from contextlib import asynccontextmanager
from functools import partial

import asyncpg
from steps import COUNT, INSERT

import pg_outbox.asyncpg
from pg_outbox.asyncpg import AsyncQueue, aenqueue


class AsyncClient:
    is_async = True

    @classmethod
    def set_up(cls, options):
        settings = {"statement_cache_size": 0} if options["pooler"] else {}
        cls.queue_name = options["queue"]
        cls.connect = staticmethod(partial(asyncpg.connect, options["url"], **settings))

    @classmethod
    def create_queue(cls, name, ignore_unknown):
        return AsyncQueue(name, cls.connect, ignore_unknown=ignore_unknown)

    @classmethod
    @asynccontextmanager
    async def rolled_back(cls):
        connection = await cls.connect()
        await connection.transaction().start()
        try:
            yield cls(connection)
        finally:
            await connection.close()

    @classmethod
    @asynccontextmanager
    async def committed(cls):
        connection = await cls.connect()
        try:
            async with connection.transaction():
                yield cls(connection)
        finally:
            await connection.close()

    def __init__(self, connection):
        self.connection = connection

    async def write(self, row):
        await self.connection.execute(INSERT.format("$1, $2, $3, $4, $5"), *row.values())

    add = write

    async def sql(self, text):
        await self.connection.execute(text)

    async def commit(self):
        await self.sql("COMMIT")

    async def rollback(self):
        await self.sql("ROLLBACK")

    async def reconnect(self):
        pass

    async def repository(self, work):
        async with self.connection.transaction():
            await work()

    async def enqueue(self, *event, **options):
        await aenqueue(self.connection, *event, **options)

    async def enqueued_events(self):
        return await pg_outbox.asyncpg.aenqueued_events(self.connection)

    async def write_outside(self, row):
        async with self.committed() as other:
            await other.write(row)

    async def read_outside(self):
        async with self.committed() as other:
            await other.sql(COUNT)

    async def enqueue_outside(self, *event):
        connection = await self.connect()
        try:
            await aenqueue(connection, *event)
        finally:
            await connection.close()
