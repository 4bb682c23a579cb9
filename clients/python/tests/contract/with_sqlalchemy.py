"""The blocking client is on psycopg2, and the other on asyncpg."""

from contextlib import asynccontextmanager
from uuid import UUID, uuid4

from sqlalchemy import create_engine, insert
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker
from steps import COUNT

import pg_outbox.sqlalchemy
from pg_outbox.sqlalchemy import AsyncQueue, Queue, aenqueue, enqueue

AUTOCOMMIT = {"isolation_level": "AUTOCOMMIT"}
WITHOUT_CACHE = {
    "statement_cache_size": 0,
    "prepared_statement_cache_size": 0,
    "prepared_statement_name_func": lambda: f"s{uuid4().hex}",
}


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effects"

    n: Mapped[int] = mapped_column(primary_key=True)
    queue: Mapped[str]
    aggregate: Mapped[str]
    event: Mapped[UUID]
    attempt: Mapped[int]
    name: Mapped[str]


def engine_of(create, driver, options):
    url = options["url"].replace(":", f"+{driver}:", 1)
    settings = WITHOUT_CACHE if options["pooler"] and driver == "asyncpg" else {}
    return create(url, pool_size=options["poolSize"], max_overflow=0, connect_args=settings)


class Client:
    is_async = False

    @classmethod
    def set_up(cls, options):
        cls.queue_name, cls.engine = options["queue"], engine_of(create_engine, "psycopg2", options)

    @classmethod
    def create_queue(cls, name, ignore_unknown):
        return Queue(name, sessionmaker(cls.engine), ignore_unknown=ignore_unknown)

    @classmethod
    @asynccontextmanager
    async def rolled_back(cls):
        with sessionmaker(cls.engine)() as session:
            yield cls(session)
            session.rollback()

    @classmethod
    @asynccontextmanager
    async def committed(cls):
        with sessionmaker(cls.engine).begin() as session:
            yield cls(session)

    def __init__(self, session):
        self.session = session

    async def write(self, row):
        self.session.flush()
        self.session.execute(insert(Effect).values(row))

    async def add(self, row):
        self.session.add(Effect(**row))

    async def sql(self, text):
        self.session.connection().exec_driver_sql(text)

    async def commit(self):
        self.session.commit()

    async def rollback(self):
        self.session.rollback()

    async def reconnect(self):
        self.session.rollback()
        self.session.connection()

    async def repository(self, work):
        with self.session.begin_nested():
            await work()
        self.session.commit()

    async def enqueue(self, *event, **options):
        enqueue(self.session, *event, **options)

    async def enqueued_events(self):
        return pg_outbox.sqlalchemy.enqueued_events(self.session)

    async def write_outside(self, row):
        async with self.committed() as other:
            await other.write(row)

    async def read_outside(self):
        async with self.committed() as other:
            await other.sql(COUNT)

    async def enqueue_outside(self, *event):
        with self.engine.execution_options(**AUTOCOMMIT).connect() as connection:
            enqueue(connection, *event)


class AsyncClient:
    is_async = True

    @classmethod
    def set_up(cls, options):
        cls.queue_name, cls.engine = options["queue"], engine_of(create_async_engine, "asyncpg", options)

    @classmethod
    def create_queue(cls, name, ignore_unknown):
        return AsyncQueue(name, async_sessionmaker(cls.engine), ignore_unknown=ignore_unknown)

    @classmethod
    @asynccontextmanager
    async def rolled_back(cls):
        async with async_sessionmaker(cls.engine)() as session:
            yield cls(session)
            await session.rollback()

    @classmethod
    @asynccontextmanager
    async def committed(cls):
        async with async_sessionmaker(cls.engine).begin() as session:
            yield cls(session)

    def __init__(self, session):
        self.session = session

    async def write(self, row):
        await self.session.flush()
        await self.session.execute(insert(Effect).values(row))

    async def add(self, row):
        self.session.add(Effect(**row))

    async def sql(self, text):
        await (await self.session.connection()).exec_driver_sql(text)

    async def commit(self):
        await self.session.commit()

    async def rollback(self):
        await self.session.rollback()

    async def reconnect(self):
        await self.session.rollback()
        await self.session.connection()

    async def repository(self, work):
        async with self.session.begin_nested():
            await work()
        await self.session.commit()

    async def enqueue(self, *event, **options):
        await aenqueue(self.session, *event, **options)

    async def enqueued_events(self):
        return await pg_outbox.sqlalchemy.aenqueued_events(self.session)

    async def write_outside(self, row):
        async with self.committed() as other:
            await other.write(row)

    async def read_outside(self):
        async with self.committed() as other:
            await other.sql(COUNT)

    async def enqueue_outside(self, *event):
        async with self.engine.execution_options(**AUTOCOMMIT).connect() as connection:
            await aenqueue(connection, *event)
