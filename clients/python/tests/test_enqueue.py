"""enqueue() passes all its options, and belongs to the caller's transaction."""

import os
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from uuid import uuid4

import psycopg
import pytest
from django.db import connections
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session

import pg_outbox.django
import pg_outbox.sqlalchemy
from pg_outbox import OutsideTransaction, outside
from pg_outbox.psycopg import aenqueue, enqueue, enqueued_events


def stored(connection, event_id):
    query = "SELECT to_jsonb(e) FROM outbox.events e WHERE event_id = %s"
    return [event for (event,) in connection.execute(query, [event_id])]


def test_all_options_reach_the_event():
    options = {
        "headers": {"tenant": "a%s{}"},
        "aggregate_version": 2**40,
        "subject": "outbox.special",
        "priority": 1,
        "content_type": "application/vnd.shop+json",
        "dataschema": "https://example.org/placed",
    }
    times = {"occurred_at": datetime(2020, 1, 2, tzinfo=UTC), "not_before": datetime(2020, 3, 4, tzinfo=UTC)}
    event_id = uuid4()
    with psycopg.connect() as connection:
        for on_conflict in "error", "return":
            more = {"event_id": event_id, "on_conflict": on_conflict}
            assert enqueue(connection, "order", 7, "placed", {"n": 2**80}, **options, **times, **more) == event_id
            connection.commit()
        (event,) = stored(connection, event_id)
    assert {name: event[name] for name in options} == options
    assert {name: datetime.fromisoformat(event[name]) for name in times} == times
    assert (event["aggregate_id"], event["payload"]) == ("7", {"n": 2**80})


def test_a_rollback_takes_the_event_along():
    with psycopg.connect() as connection:
        event_id = enqueue(connection, "order", 7, "placed", {})
        connection.rollback()
        assert not stored(connection, event_id)


def test_an_event_without_a_transaction_must_be_meant():
    with psycopg.connect(autocommit=True) as connection:
        with pytest.raises(OutsideTransaction):
            enqueue(connection, "order", 7, "placed", {})
        with outside():
            assert stored(connection, enqueue(connection, "order", 7, "placed", {}))


@pytest.mark.parametrize("client", ["django", "psycopg", "psycopg2"])
def test_in_autocommit_mode_an_event_needs_a_begin(shop, django_db_blocker, client):
    with ExitStack() as stack:
        if client == "django":
            stack.enter_context(django_db_blocker.unblock())
            send, add = stack.enter_context(connections["default"].cursor()).execute, pg_outbox.django.enqueue
        else:
            engine = create_engine(f"postgresql+{client}://", isolation_level="AUTOCOMMIT", poolclass=NullPool)
            connection = stack.enter_context(engine.connect())
            send, add = connection.exec_driver_sql, partial(pg_outbox.sqlalchemy.enqueue, connection)
        with pytest.raises(OutsideTransaction):
            add("order", 7, "placed", {})
        for end, count in ("ROLLBACK", 0), ("COMMIT", 1):
            send("BEGIN")
            try:
                event_id = add("order", 7, "placed", {})
            finally:
                send(end)
            assert len(stored(shop.connection, event_id)) == count


@pytest.mark.parametrize(
    ("aggregate_id", "options"), [(None, {}), (7, {"priorty": 1}), (7, {"not_before": datetime(2030, 1, 1)})]
)
def test_a_mistake_is_refused_before_any_statement(aggregate_id, options):
    with psycopg.connect() as connection:
        with pytest.raises((TypeError, ValueError)):
            enqueue(connection, "order", aggregate_id, "placed", {}, **options)
        assert connection.info.transaction_status == psycopg.pq.TransactionStatus.IDLE


async def test_the_other_kind_of_connection_is_refused():
    async with await psycopg.AsyncConnection.connect() as connection:
        with pytest.raises(TypeError):
            enqueue(connection, "order", 7, "placed", {})
        assert await aenqueue(connection, "order", 7, "placed", {})


async def test_asyncpg_takes_a_connection_of_a_pool_but_not_the_pool():
    asyncpg = pytest.importorskip("asyncpg")
    from pg_outbox.asyncpg import aenqueue

    async with asyncpg.create_pool(host=os.environ["PGHOST"], min_size=1) as pool:
        with pytest.raises(TypeError):
            await aenqueue(pool, "order", 7, "placed", {})
        async with pool.acquire() as connection, connection.transaction():
            assert await aenqueue(connection, "order", 7, "placed", {})


def test_an_event_carries_the_current_trace():
    from opentelemetry import trace

    span = trace.NonRecordingSpan(trace.SpanContext(0xAB, 0xCD, is_remote=False))
    with psycopg.connect() as connection, trace.use_span(span):
        event_id = enqueue(connection, "order", 7, "placed", {})
        connection.commit()
        assert f"00-{0xAB:032x}-{0xCD:016x}-00" in str(stored(connection, event_id))


def test_a_test_sees_each_kind_of_payload_and_schedule():
    later = datetime(2100, 1, 2, 3, 4, 5, 678901, tzinfo=UTC)
    with psycopg.connect() as connection, connection.transaction(force_rollback=True):
        event_id = enqueue(connection, "order", 1, "placed", {"n": 1}, not_before=later, headers={"a": "b"})
        connection.execute("SELECT outbox.enqueue_text('order', '2', 'printed', '<a/>', not_before => 'infinity')")
        connection.execute("SELECT outbox.enqueue_bytes('order', '3', 'scanned', '\\x00ff')")
        first, second, third = enqueued_events(connection)
    assert (first.id, first.payload, first.not_before, first.headers) == (event_id, {"n": 1}, later, {"a": "b"})
    assert (second.payload, second.not_before.year) == ("<a/>", 9999)
    assert (third.payload, third.not_before, third.headers) == (b"\x00\xff", None, {})


def test_a_test_sees_no_event_of_another_session():
    with psycopg.connect() as connection, connection.transaction(force_rollback=True):
        event_id = enqueue(connection, "order", 1, "placed", {})
        with psycopg.connect() as other:
            enqueue(other, "order", 2, "placed", {})
        assert [event.id for event in enqueued_events(connection)] == [event_id]


def test_events_are_not_listed_outside_a_transaction(django_db_blocker):
    engine = create_engine("postgresql+psycopg://")
    with psycopg.connect() as connection, Session(engine) as session, django_db_blocker.unblock():
        for _ in range(2):
            with pytest.raises(OutsideTransaction):
                enqueued_events(connection)
            with pytest.raises(OutsideTransaction):
                pg_outbox.sqlalchemy.enqueued_events(session)
            with pytest.raises(OutsideTransaction):
                pg_outbox.django.enqueued_events()
    engine.dispose()


def test_a_session_that_has_joined_a_test_lists_its_events_after_its_commit():
    engine = create_engine("postgresql+psycopg://")
    with engine.connect() as connection:
        connection.begin()
        session = Session(connection, join_transaction_mode="create_savepoint")
        assert pg_outbox.sqlalchemy.enqueued_events(session) == []
        event_id = pg_outbox.sqlalchemy.enqueue(session, "order", 1, "placed", {})
        session.commit()
        assert [event.id for event in pg_outbox.sqlalchemy.enqueued_events(session)] == [event_id]
    engine.dispose()
