from functools import partial

import asyncpg
from steps import INSERT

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

    async def enqueue(self, *event):
        await aenqueue(self.connection, *event)

    async def enqueue_outside(self, *event):
        connection = await self.connect()
        try:
            await aenqueue(connection, *event)
        finally:
            await connection.close()
