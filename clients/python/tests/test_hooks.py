"""When the hooks of around() begin and end, and what their errors do."""

from contextlib import contextmanager, nullcontext, suppress

import psycopg
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.event import listen
from sqlalchemy.orm import sessionmaker
from sqlalchemy_models import Effect

import pg_outbox.sqlalchemy
from pg_outbox import Park, RetryAfter, Snooze
from pg_outbox.psycopg import Queue


@pytest.fixture
def queue(shop):
    queue = Queue(shop.queue, psycopg.connect)

    @queue.on("placed")
    def handle(event, connection):
        connection.execute("INSERT INTO effects VALUES (%s)", [event.aggregate_id])
        if event.aggregate_id == "fails":
            raise ValueError

    return queue


def test_hooks_nest_in_their_order_and_surround_the_commit_unless_they_take_the_transaction(shop, queue):
    seen = []

    def noting(name):
        @contextmanager
        def hook(event, connection=None):
            seen.append(name)
            yield
            seen.append((name, shop.effects()))

        return hook

    queue.around()(noting("a"))
    queue.around(noting("b"))
    queue.around(pass_transaction=True)(noting("c"))
    queue.around(noting("d"), pass_transaction=True)
    shop.put("1")
    shop.work(queue)
    assert seen == ["a", "b", "c", "d", ("d", []), ("c", []), ("b", ["1"]), ("a", ["1"])]


def test_a_plain_hook_cannot_be_inside_one_that_takes_the_transaction(queue):
    queue.around(lambda event, connection: nullcontext(), pass_transaction=True)
    with pytest.raises(ValueError, match="pass_transaction=True last"):
        queue.around(lambda event: nullcontext())


@pytest.mark.parametrize(("pass_transaction", "effects", "parked"), [(True, [], ["1"]), (False, ["1"], [])])
def test_an_error_at_the_end_of_a_hook_undoes_what_is_not_committed(
    shop, queue, caplog, pass_transaction, effects, parked
):
    @queue.around(pass_transaction=pass_transaction)
    @contextmanager
    def hook(event, connection=None):
        yield
        raise KeyError("too late")

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (effects, parked)
    assert "too late" in caplog.text
    assert ("is handled" in caplog.text) == bool(effects)


@pytest.mark.parametrize("pass_transaction", [False, True])
def test_a_hook_cannot_hide_the_error_of_its_handler(shop, queue, pass_transaction):
    queue.around(lambda *_: suppress(Exception), pass_transaction=pass_transaction)
    shop.put("fails", "works")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (["works"], ["fails"])


def test_a_hook_cannot_hide_a_failed_commit(shop):
    queue = Queue(shop.queue, psycopg.connect)
    queue.around(lambda event: suppress(Exception))

    @queue.on("placed")
    def handle(event, connection):
        connection.execute("CREATE TEMP TABLE twice (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        connection.execute("INSERT INTO twice VALUES (1), (1)")

    shop.put("1")
    shop.work(queue)
    assert "swallowed" in shop.errors()["1"]


def test_a_hook_cannot_hide_the_veto_of_an_inner_hook(shop, queue):
    queue.around(lambda event: suppress(Exception))

    @queue.around(pass_transaction=True)
    @contextmanager
    def veto(event, connection):
        yield
        raise KeyError("not this tenant")

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), "not this tenant" in shop.errors()["1"]) == ([], True)


@pytest.mark.parametrize("error", [Snooze(60), RetryAfter(60), Park("never")])
def test_steering_holds_although_a_hook_swallows_it(shop, error):
    queue = Queue(shop.queue, psycopg.connect)
    queue.around(lambda event: suppress(Exception))

    @queue.on("placed")
    def handle(event, connection):
        raise error

    with psycopg.connect() as connection, pytest.raises(type(error)):
        queue.deliver(connection, "order", 1, "placed", {})


@contextmanager
def never_yields(event):
    return
    yield


def lacks_its_decorator(event):
    yield


@pytest.mark.parametrize("hook", [never_yields, lacks_its_decorator])
def test_a_hook_that_cannot_run_its_handler_is_named(shop, queue, hook):
    queue.around(hook)
    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), hook.__name__ in shop.errors()["1"]) == ([], True)


def test_only_the_option_passes_the_transaction(shop, queue):
    seen = []
    queue.around(lambda event, extra="default": nullcontext(seen.append(extra)))
    with pytest.raises(TypeError, match="pass_transaction"):
        queue.around(lambda event: nullcontext(), pass_transaction=True)
    with pytest.raises(TypeError, match="pass_transaction"):
        queue.around(lambda event, connection: nullcontext())
    shop.put("1")
    shop.work(queue)
    assert (seen, shop.effects()) == (["default"], ["1"])


def test_a_hook_with_the_session_also_surrounds_the_flush_and_its_listeners(shop):
    sessions, inside, seen = sessionmaker(create_engine("postgresql+psycopg://")), [], []
    queue = pg_outbox.sqlalchemy.Queue(shop.queue, sessions)
    for name in "before_commit", "before_flush", "after_commit":
        listen(sessions, name, lambda *_, name=name: seen.append((name, bool(inside))))

    @queue.around(pass_transaction=True)
    @contextmanager
    def hook(event, session):
        session.execute(text("SET LOCAL app.tenant = 'acme'"))
        inside.append(True)
        yield
        inside.clear()

    @queue.on("placed")
    def handle(event, session):
        session.add(Effect(name=session.scalar(text("SHOW app.tenant"))))

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == ["acme"]
    assert seen == [("before_commit", True), ("before_flush", True), ("after_commit", False)]


@pytest.mark.parametrize("error", [Snooze(60), RetryAfter(60), Park("never")])
@pytest.mark.parametrize("returned_by", ["handler", "hook", "generator"])
def test_steering_that_is_returned_counts_as_raised(shop, error, returned_by):
    @contextmanager
    def generator(event):
        return error
        yield

    queue = Queue(shop.queue, psycopg.connect)
    queue.around({"handler": nullcontext, "hook": lambda event: error, "generator": generator}[returned_by])
    queue.on("placed")(lambda event, connection: error if returned_by == "handler" else None)
    with psycopg.connect() as connection, pytest.raises(type(error)):
        queue.deliver(connection, "order", 1, "placed", {})


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize("client", ["psycopg", "sqlalchemy"])
def test_a_hook_that_resets_in_an_aborted_transaction_hides_no_deadlock(shop, caplog, client, is_batch):
    statements = ["DO $$ BEGIN RAISE deadlock_detected; END $$"]
    statements += [f"INSERT INTO effects VALUES ('{name}')" for name in "12"]
    if client == "psycopg":
        queue, statement_of = Queue(shop.queue, psycopg.connect), str
    else:
        sessions = sessionmaker(create_engine("postgresql+psycopg://"))
        queue, statement_of = pg_outbox.sqlalchemy.Queue(shop.queue, sessions), text

    @queue.around(pass_transaction=True)
    @contextmanager
    def hook(event, transaction):
        try:
            yield
        finally:
            transaction.execute(statement_of("RESET search_path"))

    register = queue.on_batch if is_batch else queue.on
    register("placed")(lambda event, transaction: transaction.execute(statement_of(statements.pop(0))))
    shop.put("1", "2")
    shop.work(queue)
    if is_batch:
        assert (shop.effects(), shop.errors()) == (["1", "2"], {})
        assert "sort" in caplog.text
    else:
        assert "deadlock_detected" in shop.errors()["1"]


@pytest.mark.parametrize(("commits_first", "effects", "parked"), [(False, [], ["1"]), (True, ["a"], [])])
def test_a_rollback_at_the_end_of_a_hook_fails_the_attempt_unless_it_has_committed(
    shop, commits_first, effects, parked
):
    queue = pg_outbox.sqlalchemy.Queue(shop.queue, sessionmaker(create_engine("postgresql+psycopg://")))
    queue.on("placed")(lambda event, session: session.add(Effect(name="a")))

    @queue.around(pass_transaction=True)
    @contextmanager
    def hook(event, session):
        yield
        if commits_first:
            session.commit()
        session.rollback()

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (effects, parked)


def test_what_a_hook_notes_at_its_end_reaches_before_commit(shop):
    sessions = sessionmaker(create_engine("postgresql+psycopg://"))
    queue = pg_outbox.sqlalchemy.Queue(shop.queue, sessions)
    queue.on("placed")(lambda event, session: session.info.update(audit=["handler"]))

    def write_audit(session):
        while session.info["audit"]:
            session.add(Effect(name=session.info["audit"].pop()))

    @queue.around(pass_transaction=True)
    @contextmanager
    def hook(event, session):
        yield
        session.info["audit"].append("hook")

    listen(sessions, "before_commit", write_audit)
    shop.put("1")
    shop.work(queue)
    assert shop.effects() == ["handler", "hook"]


def test_a_registration_that_cannot_work_is_refused(shop, queue):
    with pytest.raises(TypeError, match="around"):
        queue.around(True)
    shop.work(queue)
    queue.on("paid", aggregate_type=("order", "parcel"))(lambda event, connection: None)
    with pytest.raises(ValueError, match="aggregate_type"):
        shop.work(queue)


def test_a_hook_that_resets_after_a_failed_flush_hides_no_deadlock(shop, caplog):
    sessions = sessionmaker(create_engine("postgresql+psycopg://"))
    queue = pg_outbox.sqlalchemy.Queue(shop.queue, sessions)
    statements = ["DO $$ BEGIN RAISE deadlock_detected; END $$", "SELECT", "SELECT"]
    listen(sessions, "after_flush", lambda session, _: session.execute(text(statements.pop(0))))

    @queue.on_batch("placed")
    def handle(events, session):
        session.add_all(Effect(name=event.aggregate_id) for event in events)

    @queue.around(pass_transaction=True)
    @contextmanager
    def hook(events, session):
        try:
            yield
        finally:
            session.execute(text("RESET search_path"))

    shop.put("1", "2")
    shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["1", "2"], {})
    assert "sort" in caplog.text


def test_a_hook_may_remove_its_note_at_its_end(shop):
    sessions, users = sessionmaker(create_engine("postgresql+psycopg://")), []
    queue = pg_outbox.sqlalchemy.Queue(shop.queue, sessions)
    queue.on("placed")(lambda event, session: session.add(Effect(name="a")))

    @queue.around(pass_transaction=True)
    @contextmanager
    def hook(event, session):
        session.info["user"] = "billing"
        yield
        del session.info["user"]

    listen(sessions, "before_commit", lambda session: users.append(session.info["user"]))
    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), users) == (["a"], ["billing"])


def test_the_error_at_the_end_of_a_plain_hook_names_the_remedy(shop, queue, caplog):
    @queue.around
    @contextmanager
    def veto(event):
        yield
        raise ValueError("too late")

    shop.put(1)
    shop.work(queue)
    (message,) = caplog.messages
    assert (shop.effects(), "pass_transaction=True" in message, "too late" in message) == (["1"], True, True)


def test_a_row_that_a_plain_hook_adds_to_the_ended_session_is_not_dropped_in_silence(shop, caplog):
    queue, kept = pg_outbox.sqlalchemy.Queue(shop.queue, sessionmaker(create_engine("postgresql+psycopg://"))), []
    queue.on("placed")(lambda event, session: kept.append(session))

    @queue.around
    @contextmanager
    def audit(event):
        yield
        kept[0].add(Effect(name="audit"))

    shop.put(1)
    shop.work(queue)
    assert (shop.effects(), "pass_transaction=True" in caplog.text) == ([], True)
