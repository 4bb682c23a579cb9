"""The hooks and handlers of docs/python.md and of the library's README work as printed."""

import os
import re
import subprocess
import sys
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from types import SimpleNamespace

from django.db import connections, transaction
from django_models import Effect as DjangoEffect
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker
from sqlalchemy_models import Effect

import pg_outbox.sqlalchemy
from pg_outbox.django import Queue

ROOT = Path(__file__).parents[3]
GUIDE = (ROOT / "docs/python.md").read_text() + (ROOT / "clients/python/README.md").read_text()

# What the page expects a Flask application to have, and a receiver that prints what is committed.
MODELS = """
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from flask_sqlalchemy.track_modifications import models_committed

Flask.default_config = {**Flask.default_config, "SQLALCHEMY_TRACK_MODIFICATIONS": True}
db = SQLAlchemy()

class Invoice(db.Model):
    order_id = db.Column(db.Integer, primary_key=True)
    total = db.Column(db.Text)

@models_committed.connect
def announce(app, changes):
    print([(row.order_id, operation) for row, operation in changes])
"""


def printed(word):
    (block,) = [block for block in re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL) if word in block]
    return block


def test_the_flask_application_handles_an_event_and_sends_its_signal(shop, tmp_path):
    (tmp_path / "models.py").write_text(MODELS)
    (tmp_path / "app.py").write_text(printed("# app.py").replace('Queue("billing"', f'Queue("{shop.queue}"'))
    shop.connection.execute(f"CREATE SCHEMA {shop.queue} CREATE TABLE invoice (order_id integer, total text)")
    shop.put("42", payload={"total": "99.50"})

    (arguments,) = re.findall(r"`pg-outbox (app:.*?)`", GUIDE)
    command = [sys.executable, "-m", "pg_outbox", *arguments.split(), "--until-idle"]
    variables = {"DATABASE_URL": "postgresql+psycopg://", "PGOPTIONS": f"-c search_path={shop.queue}"}
    worker = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True)

    assert (worker.returncode, worker.stderr, worker.stdout) == (0, "", "[(42, 'insert')]\n")
    assert shop.connection.execute(f"TABLE {shop.queue}.invoice").fetchall() == [(42, "99.50")]


@contextmanager
def schema_context(name):
    """It stands in for that of django-tenants, which conda-forge lacks."""
    connections["tenants"].set_schema(name)
    try:
        yield
    finally:
        connections["tenants"].set_schema_to_public()


def test_a_handler_and_its_callback_have_the_tenant_of_their_event(shop, monkeypatch, django_db_blocker):
    monkeypatch.setitem(sys.modules, "django_tenants.utils", SimpleNamespace(schema_context=schema_context))
    billing, seen = Queue(shop.queue, using="tenants"), []
    exec(printed("django_tenants"), {"billing": billing})

    @billing.on("placed")
    def handle(event):
        seen.append(connections["tenants"].schema_name)
        transaction.on_commit(lambda: seen.append(connections["tenants"].schema_name), using="tenants")

    put = "SELECT outbox.put_message(%s, 'order', '1', 'placed', '{}', headers => %s)"
    for tenant in "acme", "globex":
        shop.connection.execute(put, [shop.queue, f'{{"tenant": "{tenant}"}}'])
    with django_db_blocker.unblock():
        shop.work(billing)
    assert seen == ["acme", "acme", "globex", "globex"]


def test_a_meant_write_outlasts_its_failed_attempt(shop, other_database, django_db_blocker):
    """The name Invoice is missing, so the handler fails after its write."""
    billing = Queue(shop.queue)
    code = printed("with outside()").replace('"audit"', '"other"').replace('"disputed"', '"placed"')
    exec(code, {"billing": billing, "Review": DjangoEffect})
    shop.put("1")
    with django_db_blocker.unblock():
        shop.work(billing)
    assert "Invoice" in shop.errors()["1"]
    assert other_database.execute("TABLE effects").fetchall() == [("attempt 1",)]


def test_a_hook_gives_the_session_the_schema_of_its_event(shop):
    billing = pg_outbox.sqlalchemy.Queue(shop.queue, sessionmaker(create_engine("postgresql+psycopg://")))
    exec(printed("@contextmanager\ndef in_schema"), {"billing": billing, "contextmanager": contextmanager})
    billing.on("placed")(lambda event, session: session.add(Effect(name=event.headers["tenant"])))
    check_schemas(shop, billing)


def test_a_hook_gives_an_async_session_the_schema_of_its_event(shop):
    sessions = async_sessionmaker(create_async_engine("postgresql+psycopg://"))
    billing = pg_outbox.sqlalchemy.AsyncQueue(shop.queue, sessions)
    exec(printed("async def in_schema"), {"billing": billing, "asynccontextmanager": asynccontextmanager})

    @billing.on("placed")
    async def handle(event, session):
        session.add(Effect(name=event.headers["tenant"]))

    check_schemas(shop, billing)


def check_schemas(shop, billing):
    shop.connection.execute(f"CREATE SCHEMA {shop.queue} CREATE TABLE effects (name text)")
    put = "SELECT outbox.put_message(%s, 'order', '1', 'placed', '{}', headers => %s)"
    for tenant in shop.queue, "public":
        shop.connection.execute(put, [shop.queue, f'{{"tenant": "{tenant}"}}'])
    shop.work(billing)
    assert shop.effects() == ["public"]
    assert shop.connection.execute(f"TABLE {shop.queue}.effects").fetchall() == [(shop.queue,)]
