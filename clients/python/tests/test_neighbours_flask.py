"""A worker beside the real Flask-SQLAlchemy."""

import asyncio
import threading
from contextlib import contextmanager
from unittest.mock import Mock

import pytest
from flask import Flask, abort
from flask_sqlalchemy import SQLAlchemy
from flask_sqlalchemy.track_modifications import models_committed

from pg_outbox import Worker
from pg_outbox.sqlalchemy import Queue, enqueue

db = SQLAlchemy()


class Effect(db.Model):
    __tablename__ = "effects"
    name = db.Column(db.Text, primary_key=True)


@pytest.fixture
def app():
    app = Flask(__name__)
    app.config.update(SQLALCHEMY_DATABASE_URI="postgresql+psycopg://", SQLALCHEMY_TRACK_MODIFICATIONS=True)
    db.init_app(app)
    yield app
    with app.app_context():
        db.engine.dispose()


@pytest.fixture
def queue(shop, app):
    with app.app_context():
        queue = Queue(shop.queue, db.session)
    queue.around(lambda event: app.app_context())
    return queue


def save(name):
    db.session.add(Effect(name=name))
    db.session.commit()
    if name == "fails":
        raise ValueError


def work_side_by_side(queue):
    async def run():
        async with Worker(queue, concurrency=2, until_idle=True) as worker:
            await worker.wait()

    asyncio.run(run())


@pytest.mark.parametrize("names", [["a"], ["a", "b"]])
def test_models_committed_has_the_rows_of_a_request(shop, app, queue, names):
    seen = []

    def receive(sender, changes):
        seen.extend((row.name, operation, row.name in shop.effects()) for row, operation in changes)

    def work():
        for name in names:
            save(name)
        return ""

    app.post("/")(work)
    queue.on("placed")(lambda event, session: work())
    queue.on("paid")(lambda event, session: save("fails"))
    with models_committed.connected_to(receive, app):
        app.test_client().post("/")
        in_request = seen.copy()
        seen.clear()
        shop.connection.execute("DELETE FROM effects")
        shop.connection.execute("SELECT outbox.put_message(%s, 'order', 'fails', 'paid', '{}')", [shop.queue])
        shop.put("1")
        shop.work(queue)
    assert seen == in_request == [(name, "insert", True) for name in names]


def test_each_handler_has_a_session_of_its_own(shop, app, queue):
    both = threading.Barrier(2, timeout=60)

    @queue.on("placed")
    def handle(event, session):
        both.wait()
        save(event.aggregate_id)

    shop.put("fails", "works")
    with app.app_context():
        work_side_by_side(queue)
    assert (shop.effects(), list(shop.errors())) == (["works"], ["fails"])


def test_handlers_that_share_a_context_are_told_the_remedy(shop, app):
    both = threading.Barrier(2, timeout=60)
    with app.app_context():
        queue = Queue(shop.queue, db.session)

        @queue.on("placed")
        def handle(event, session):
            both.wait()
            shared = db.session()
            both.wait()
            try:
                shared.add(Effect(name=event.aggregate_id))
            finally:
                both.wait()

        shop.put("1", "2")
        work_side_by_side(queue)
    ((failed, error),) = shop.errors().items()
    assert "app_context()" in error
    assert sorted([failed, *shop.effects()]) == ["1", "2"]


@pytest.mark.parametrize("mistake", ["no engine", "no hook"])
def test_a_worker_without_a_context_says_so_and_spends_no_attempt(shop, app, mistake):
    if mistake == "no engine":
        queue = Queue(shop.queue, db.session)
        queue.around(lambda event: app.app_context())
    else:
        with app.app_context():
            queue = Queue(shop.queue, db.session)
    queue.on("placed")(lambda event, session: save("a"))
    shop.put("1")
    with pytest.raises(Exception, match=r"With Flask.*app\.app_context\(\)"):
        shop.work(queue)
    assert (shop.effects(), shop.errors()) == ([], {})


def test_deliver_stays_in_the_transaction_of_the_test(shop, app, queue):
    queue.on("placed")(lambda event, session: save(event.aggregate_id))
    with app.app_context():
        for name in "ab":
            queue.deliver(db.session, "order", name, "placed", {})
        assert sorted(effect.name for effect in Effect.query) == ["a", "b"]
    assert shop.effects() == []


def test_a_request_that_enqueues_after_its_last_commit_is_warned(shop, app, caplog):
    @app.post("/")
    def place():
        save("a")
        return str(enqueue(db.session, "order", 1, "placed", {}))

    response = app.test_client().post("/")
    assert (response.status_code, response.text in caplog.text) == (200, True)


def test_a_request_that_aborts_drops_its_change_and_its_event(shop, app):
    @app.post("/")
    def place():
        save("a")
        db.session.add(Effect(name="b"))
        enqueue(db.session, "order", 1, "placed", {})
        abort(404)

    assert (app.test_client().post("/").status_code, shop.effects()) == (404, ["a"])


def change_row():
    db.session.get(Effect, "handler").name = "changed"


LATE_WRITES = {
    "add": lambda: db.session.add(Effect(name="hook")),
    "change": change_row,
    "delete": lambda: db.session.delete(db.session.get(Effect, "handler")),
    "statement": lambda: Effect.query.delete(),
    "event": lambda: enqueue(db.session, "order", 1, "handled", {}),
    "only a read": lambda: Effect.query.count(),
}


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("way", LATE_WRITES)
def test_a_plain_hook_that_does_not_commit_its_write_is_an_error(shop, queue, caplog, way, commits):
    queue.on("placed")(lambda event, session: save("handler"))

    @queue.around
    @contextmanager
    def audit(event):
        yield
        LATE_WRITES[way]()
        if commits:
            db.session.commit()

    shop.put("1")
    shop.work(queue)
    errors = ["commit()" in record.message for record in caplog.records if record.levelname == "ERROR"]
    assert errors == ([] if commits or way == "only a read" else [True])
    assert (shop.effects() != ["handler"]) == (commits and way not in ("event", "only a read"))


def test_a_session_that_a_plain_hook_uses_keeps_its_own_close(shop, queue):
    queue.on("placed")(lambda event, session: save("handler"))
    spies = []

    @queue.around
    @contextmanager
    def audit(event):
        yield
        session = db.session()
        session.close = Mock(wraps=session.close)
        spies.append(session.close)
        Effect.query.count()

    shop.put("1")
    shop.work(queue)
    assert [spy.called for spy in spies] == [True]
