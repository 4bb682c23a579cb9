"""A worker beside Flask-SQLAlchemy, scoped sessions, listeners, replicas and gunicorn."""

import os

import pytest
from sqlalchemy import create_engine, event, func, select
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy_models import Base, Effect

from pg_outbox.sqlalchemy import Queue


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
