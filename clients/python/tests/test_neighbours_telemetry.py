"""A worker beside Sentry, dictConfig(), structlog and the instrumentations of OpenTelemetry."""

import logging.config
import os
import subprocess
import sys
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial

import psycopg
import pytest
from opentelemetry import context

from pg_outbox.psycopg import Queue


class Sentry:
    """As in sentry_sdk, all code shares one scope until isolation_scope() copies it. It does not read the log."""

    def __init__(self):
        self.scope = ContextVar("scope", default={})  # noqa: B039
        self.reports = {}

    @contextmanager
    def isolation_scope(self):
        token = self.scope.set(dict(self.scope.get()))
        try:
            yield
        finally:
            self.scope.reset(token)

    def set_user(self, user):
        self.scope.get()["user"] = user

    def capture_exception(self, error):
        self.reports[str(error)] = self.scope.get().get("user")

    def continue_trace(self, headers):
        pass


def test_sentry_gets_each_failure_with_its_own_user(shop, monkeypatch):
    sentry, queue = Sentry(), Queue(shop.queue, psycopg.connect)
    monkeypatch.setitem(sys.modules, "sentry_sdk", sentry)

    @queue.on("placed")
    def handle(event, connection):
        if event.aggregate_id != "anonymous":
            sentry.set_user(event.aggregate_id)
        raise ValueError(event.aggregate_id)

    shop.put("ann", "anonymous", "bob")
    shop.work(queue)
    assert sentry.reports == {"ann": "ann", "anonymous": None, "bob": "bob"}


def test_a_failure_is_logged_with_its_fields_after_dict_config(shop, caplog, monkeypatch):
    queue = Queue(shop.queue, psycopg.connect)
    queue.on("placed")(lambda event, connection: 1 / 0)
    for name in list(logging.root.manager.loggerDict):
        monkeypatch.setattr(logging.getLogger(name), "disabled", False)
    logging.config.dictConfig({"version": 1})

    shop.put("42")
    shop.work(queue)
    (record,) = (record for record in caplog.records if record.name == "pg_outbox")
    assert (record.queue, record.event_type, record.aggregate_id, record.attempt) == (shop.queue, "placed", "42", 1)
    assert record.event_id in record.getMessage()
    assert record.exc_info[0] is ZeroDivisionError


def test_the_log_sees_the_context_variables_of_the_handler(shop, monkeypatch):
    """structlog keeps what a handler binds in context variables, and reads them while it formats an entry."""
    queue, bound, seen = Queue(shop.queue, psycopg.connect), ContextVar("bound", default=None), []
    monkeypatch.setattr(logging.getLogger("pg_outbox"), "filters", [lambda record: seen.append(bound.get())])

    @queue.on("placed")
    def handle(event, connection):
        if event.aggregate_id == "binds":
            bound.set("a customer")
        raise ValueError

    shop.put("binds", "does not")
    shop.work(queue)
    assert sorted(seen, key=bool) == [None, "a customer"]


def test_an_instrumentation_traces_the_handler_but_no_poll(shop, monkeypatch):
    """The samplers always_on and traceidratio ignore an unsampled parent, so only this key stops a span."""
    queue, traced, suppressed = Queue(shop.queue, psycopg.connect), [], []
    queue.on("placed")(lambda event, connection: connection.execute("SELECT 'the work'"))
    execute = psycopg.Cursor.execute

    def instrumented(cursor, query, *arguments, **options):
        (suppressed if context.get_value("suppress_instrumentation") else traced).append(str(query))
        return execute(cursor, query, *arguments, **options)

    shop.put("1")
    monkeypatch.setattr(psycopg.Cursor, "execute", instrumented)
    shop.work(queue)
    assert "SELECT 'the work'" in traced
    assert any("outbox.receive" in query for query in suppressed)
    assert not any("outbox.receive" in query for query in traced)


def test_an_old_api_of_opentelemetry_only_turns_telemetry_off(shop):
    """Before 1.30, create_histogram() takes no buckets."""
    program = """
import opentelemetry.metrics, psycopg
from pg_outbox.psycopg import enqueue

opentelemetry.metrics._internal._ProxyMeter.create_histogram = lambda meter, name, unit="", description="": None
with psycopg.connect() as connection, connection.transaction(force_rollback=True):
    for _ in range(2):
        enqueue(connection, "order", 1, "placed", {})
"""
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (result.returncode, result.stderr.count("opentelemetry-api 1.30")) == (0, 1)


def test_the_instrumentation_of_asyncpg_sees_the_handler_but_no_poll(shop, monkeypatch):
    """Like this stand-in, it wraps the methods with wrapt, and ignores the key that suppresses the others."""
    asyncpg, wrapt = pytest.importorskip("asyncpg"), pytest.importorskip("wrapt")
    from pg_outbox.asyncpg import AsyncQueue

    queue, traced = AsyncQueue(shop.queue, partial(asyncpg.connect, host=os.environ["PGHOST"])), []

    @queue.on("placed")
    async def handle(event, connection):
        await connection.fetch("SELECT 'the work'")

    async def instrumented(fetch, connection, arguments, options):
        traced.append(arguments[0])
        return await fetch(*arguments, **options)

    monkeypatch.setattr(asyncpg.Connection, "fetch", wrapt.FunctionWrapper(asyncpg.Connection.fetch, instrumented))
    shop.put("1")
    shop.work(queue)
    assert traced == ["SELECT 'the work'"]
