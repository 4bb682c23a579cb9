"""A worker beside Flask-SQLAlchemy, scoped sessions, listeners, replicas and gunicorn."""

import os
from contextlib import asynccontextmanager, contextmanager, suppress

import pytest
from sqlalchemy import create_engine, event, func, insert, select
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy_models import Base, Effect

from pg_outbox.sqlalchemy import AsyncQueue, Queue, enqueue


@pytest.fixture
def engine():
    engine = create_engine("postgresql+psycopg://")
    yield engine
    engine.dispose()


def check_all_or_nothing(shop, sessions, session_of):
    """`session_of` returns what the application writes with, given the handler's session."""
    queue = Queue(shop.queue, sessions)

    @queue.on("placed")
    def handle(event, given):
        session_of(given).add(Effect(name=event.aggregate_id))
        if event.aggregate_id == "fails":
            session_of(given).commit()
            raise ValueError

    shop.put("fails", "works")
    shop.work(queue)
    assert shop.effects() == ["works"]
    assert "ValueError" in shop.errors()["fails"]


def test_a_session_that_only_get_bind_binds(shop, engine):
    class FlaskSession(Session):
        def get_bind(self, *arguments, **options):
            return engine

    db_session = scoped_session(sessionmaker(class_=FlaskSession))
    check_all_or_nothing(shop, db_session, lambda given: db_session)


def test_a_scoped_session_is_that_of_the_handler(shop, engine):
    sessions = scoped_session(sessionmaker(engine))
    check_all_or_nothing(shop, sessions, lambda given: sessions)


@pytest.mark.parametrize("has_default", [True, False])
def test_a_session_with_binds(shop, engine, has_default):
    sessions = sessionmaker(engine if has_default else None, binds={Base: engine})
    check_all_or_nothing(shop, sessions, lambda given: given)


def test_after_commit_runs_once_after_the_real_commit(shop, engine):
    sessions, seen = sessionmaker(engine), []
    event.listen(sessions, "after_commit", lambda session: seen.append(shop.effects()))
    check_all_or_nothing(shop, sessions, lambda given: given)
    assert seen == [["works"]]


def test_a_handler_can_listen_for_the_commit_of_its_session(shop, engine):
    seen = []

    def listened_to(session):
        event.listen(session, "after_commit", lambda session: seen.append(shop.effects()), once=True)
        return session

    check_all_or_nothing(shop, sessionmaker(engine), listened_to)
    assert seen == [["works"]]


def test_a_tenant_does_not_reach_the_next_event(shop, engine):
    shop.connection.execute(f"CREATE SCHEMA {shop.queue} CREATE TABLE effects (name text)")
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        if event.aggregate_id == "tenant":
            session.connection(execution_options={"schema_translate_map": {None: shop.queue}})
        session.add(Effect(name=event.aggregate_id))

    shop.put("tenant", "public")
    shop.work(queue)
    assert shop.effects() == ["public"]
    assert shop.connection.execute(f"SELECT name FROM {shop.queue}.effects").fetchall() == [("tenant",)]


def test_the_schemas_of_another_engine_are_not_ignored(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        session.bind = engine.execution_options(schema_translate_map={None: "tenant"})
        session.add(Effect(name=event.aggregate_id))

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == []
    assert "session.connection(" in shop.errors()["1"]


def test_closing_a_session_with_uncommitted_writes_fails_the_attempt(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        with suppress(ValueError), session:
            session.scalars(select(Effect)).all()
            if event.aggregate_id == "reads":
                return
            with session.begin_nested():
                session.add(Effect(name=event.aggregate_id))
            if event.aggregate_id == "discards":
                raise ValueError
            session.commit()
            session.scalars(select(Effect)).all()

    shop.put("commits", "reads", "discards")
    shop.work(queue)
    assert shop.effects() == ["commits"]
    assert list(shop.errors()) == ["discards"]
    assert "closed" in shop.errors()["discards"]


def test_closing_a_session_with_unflushed_changes_fails_the_attempt(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        row = Effect(name=event.aggregate_id)
        with session:
            session.add(row)
            if event.aggregate_id == "adds":
                return
            if event.aggregate_id in ("reset", "rollback"):
                getattr(session, event.aggregate_id)()
            session.commit()
            if event.aggregate_id == "deletes":
                session.delete(row)
            elif row.name in ("changes", "keeps"):
                row.name = "keeps"

    shop.put("adds", "changes", "deletes", "keeps", "reset", "rollback")
    shop.work(queue)
    assert shop.effects() == ["keeps"]
    assert sorted(shop.errors()) == ["adds", "changes", "deletes", "reset", "rollback"]


def test_a_tenant_lasts_until_its_handler_ends(shop, engine):
    shop.connection.execute(f"CREATE SCHEMA {shop.queue} CREATE TABLE effects (name text)")
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        connection = session.connection(execution_options={"schema_translate_map": {None: shop.queue}})
        session.commit()
        connection.execute(insert(Effect).values(name="after the commit"))

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == []
    assert shop.connection.execute(f"SELECT name FROM {shop.queue}.effects").fetchall() == [("after the commit",)]


def test_a_tenant_for_another_session_is_refused(shop, engine):
    sessions = scoped_session(sessionmaker(engine))
    queue = Queue(shop.queue, sessions)

    @queue.around
    @contextmanager
    def as_tenant(event):
        with sessions() as session:
            session.connection(execution_options={"schema_translate_map": {None: "tenant"}})
            yield

    @queue.on("placed")
    def handle(event, session):
        session.add(Effect(name=event.aggregate_id))

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == []
    assert "choose the tenant in the handler" in shop.errors()["1"]


def test_closing_a_session_counts_events_but_no_undone_writes(shop, engine):
    queue = Queue(shop.queue, sessionmaker(engine))

    @queue.on("placed")
    def handle(event, session):
        with session:
            if event.aggregate_id == "enqueues":
                enqueue(session, "invoice", 1, "issued", {})
            if event.aggregate_id == "writes":
                session.add(Effect(name="before the savepoint"))
            with suppress(ValueError), session.begin_nested():
                session.add(Effect(name="undone"))
                session.flush()
                raise ValueError

    shop.put("enqueues", "undoes", "writes")
    shop.work(queue)
    assert shop.effects() == []
    assert sorted(shop.errors()) == ["enqueues", "writes"]


def test_a_repository_finds_the_dialect_of_an_async_session(shop):
    queue = AsyncQueue(shop.queue, async_sessionmaker(create_async_engine("postgresql+psycopg://")))

    @queue.on("placed")
    async def handle(event, session):
        session.add(Effect(name=session.bind.dialect.name))

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == ["postgresql"]


def test_around_can_be_async(shop):
    queue, seen = AsyncQueue(shop.queue, async_sessionmaker(create_async_engine("postgresql+psycopg://"))), []

    @queue.around
    @asynccontextmanager
    async def hook(event):
        seen.append("before")
        yield
        seen.append("after")

    @queue.on("placed")
    async def handle(event, session):
        seen.append("handler")

    shop.put("1")
    shop.work(queue)
    assert (seen, shop.errors()) == (["before", "handler", "after"], {})


def test_a_replica_does_not_see_the_writes_of_the_handler(shop, engine, other_database):
    replica, seen = create_engine("postgresql+psycopg:///other"), []

    class RoutingSession(Session):
        def get_bind(self, mapper=None, clause=None, **options):
            return replica if getattr(clause, "is_select", False) else engine

    queue = Queue(shop.queue, sessionmaker(class_=RoutingSession))

    @queue.on("placed")
    def handle(event, session):
        session.add(Effect(name=event.aggregate_id))
        session.flush()
        seen.append(session.scalars(select(Effect.name)).all())

    shop.put("1")
    shop.work(queue)
    replica.dispose()
    assert (seen, shop.effects()) == ([[]], ["1"])


def test_a_forked_worker_leaves_the_connections_of_its_parent_alone(shop, engine):
    """gunicorn's --preload forks after the application has filled its pool."""
    queue = Queue(shop.queue, sessionmaker(engine))
    queue.on("placed")(lambda event, session: session.add(Effect(name=event.aggregate_id)))
    with engine.connect() as connection:
        pooled = connection.scalar(select(func.pg_backend_pid()))

    def last_use():
        return shop.connection.execute("SELECT query_start FROM pg_stat_activity WHERE pid = %s", [pooled]).fetchall()

    before = last_use()
    shop.put("1")
    if (child := os.fork()) == 0:
        try:
            shop.work(queue)
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert shop.effects() == ["1"]
    assert last_use() == before
    with engine.connect() as connection:
        assert connection.scalar(select(func.pg_backend_pid())) == pooled
