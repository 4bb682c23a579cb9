"""A worker beside Django's routers, django-tenants and Celery."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from unittest.mock import patch

import pytest
from django.db import connection, connections, transaction
from django.db.models.signals import post_save, pre_save
from django_models import Effect

from pg_outbox import outside
from pg_outbox.django import Queue, enqueue


@pytest.fixture(autouse=True)
def real_transactions(django_db_blocker):
    with django_db_blocker.unblock():
        yield


class Router:
    def __init__(self, *, reads="default", writes="default"):
        self.db_for_read = lambda model, **hints: reads
        self.db_for_write = lambda model, **hints: writes


def test_a_write_to_another_database_needs_outside(shop, other_database, settings):
    settings.DATABASE_ROUTERS = [Router(writes="other")]
    queue = Queue(shop.queue)

    @queue.on("placed")
    def handle(event):
        with outside() if event.aggregate_id == "declared" else nullcontext():
            Effect.objects.create(name=event.aggregate_id)

    shop.put("unaware", "declared")
    shop.work(queue)
    assert other_database.execute("SELECT name FROM effects").fetchall() == [("declared",)]
    assert "OutsideTransaction" in shop.errors()["unaware"]


def test_a_read_from_a_mirror_sees_the_writes_of_the_handler(shop, settings):
    settings.DATABASE_ROUTERS = [Router(reads="replica")]
    queue, seen = Queue(shop.queue), []

    @queue.on("placed")
    def handle(event):
        Effect.objects.create(name=event.aggregate_id)
        seen.extend(effect.name for effect in Effect.objects.all())

    shop.put("1")
    shop.work(queue)
    assert seen == ["1"]


def test_a_tenant_does_not_reach_the_next_event(shop):
    queue, seen = Queue(shop.queue, using="tenants"), []

    @queue.on("placed")
    def handle(event):
        seen.append(connections["tenants"].schema_name)
        connections["tenants"].set_schema(event.aggregate_id)

    shop.put("acme", "globex")
    shop.work(queue)
    assert seen == ["public", "public"]


def test_around_chooses_the_tenant_of_each_event(shop):
    queue, seen = Queue(shop.queue, using="tenants"), []

    @queue.around
    @contextmanager
    def as_tenant(event):
        connections["tenants"].set_schema(event.aggregate_id)
        yield

    queue.on("placed")(lambda event: seen.append(connections["tenants"].schema_name))
    shop.put("acme", "globex")
    shop.work(queue)
    assert sorted(seen) == ["acme", "globex"]


def test_on_commit_runs_only_after_the_real_commit(shop):
    """Celery's delay_on_commit() passes delay() to on_commit()."""
    queue, at_once, on_commit = Queue(shop.queue), [], []

    @queue.on("placed")
    def handle(event):
        Effect.objects.create(name=event.aggregate_id)
        at_once.append(event.aggregate_id)
        transaction.on_commit(lambda: on_commit.append(shop.effects()))
        if event.aggregate_id == "fails":
            raise ValueError

    shop.put("fails", "works")
    shop.work(queue)
    assert sorted(at_once) == ["fails", "works"]
    assert on_commit == [["works"]]


def test_a_durable_block_fails_the_attempt(shop):
    queue = Queue(shop.queue)

    @queue.on("placed")
    def handle(event):
        with transaction.atomic(durable=True):
            Effect.objects.create(name=event.aggregate_id)

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == []
    assert "RuntimeError" in shop.errors()["1"]


@contextmanager
def as_tenant(name):
    """It does what schema_context() of django-tenants does."""
    connections["tenants"].set_schema(name)
    try:
        yield
    finally:
        connections["tenants"].set_schema_to_public()


def test_signals_and_callbacks_see_what_they_see_in_a_request(shop):
    seen = []

    def note(what):
        seen.append((what, connections["tenants"].schema_name, connections["tenants"].in_atomic_block, shop.effects()))

    def on_commit(callback, **options):
        transaction.on_commit(callback, using="tenants", **options)

    def saving(instance, **_):
        note(f"saving {instance.name}")

    def saved(instance, **_):
        on_commit(lambda: note(f"committed {instance.name}"))

    def work():
        effects = Effect.objects.using("tenants")
        effects.create(name="a")
        with suppress(ValueError), transaction.atomic("tenants"):
            effects.create(name="undone")
            raise ValueError
        on_commit(lambda: 1 / 0, robust=True)
        on_commit(lambda: effects.create(name="c"))
        with transaction.atomic("tenants"):
            effects.create(name="b")

    queue = Queue(shop.queue, using="tenants")
    queue.around(lambda event: as_tenant(event.aggregate_id))
    queue.on("placed")(lambda event: work())
    pre_save.connect(saving)
    post_save.connect(saved)
    try:
        with as_tenant("acme"), transaction.atomic("tenants"):
            work()
        in_request = seen.copy()
        seen.clear()
        shop.connection.execute("DELETE FROM effects")
        shop.put("acme")
        shop.work(queue)
    finally:
        pre_save.disconnect(saving)
        post_save.disconnect(saved)
    assert seen == in_request
    assert ("committed c", "acme", False, ["a", "b", "c"]) in seen


def test_a_rollback_right_after_a_commit_undoes_nothing(shop):
    queue = Queue(shop.queue)

    @queue.on("placed")
    def handle(event):
        Effect.objects.create(name=event.aggregate_id)
        if event.aggregate_id == "in a block":
            with transaction.atomic():
                transaction.commit()
        if event.aggregate_id != "no commit":
            transaction.commit()
        if event.aggregate_id == "writes between":
            Effect.objects.create(name="between")
        with suppress(Exception):
            transaction.rollback()
        if event.aggregate_id == "fails":
            raise ValueError

    shop.put("commits", "fails", "in a block", "no commit", "writes between")
    shop.work(queue)
    assert shop.effects() == ["commits"]
    assert sorted(shop.errors()) == ["fails", "in a block", "no commit", "writes between"]


def test_a_kept_cursor_does_not_reach_the_next_event(shop):
    queue, kept = Queue(shop.queue), []

    @queue.on("placed")
    def handle(event):
        with ThreadPoolExecutor() as executor:
            for cursor in kept:
                executor.submit(cursor.execute, "INSERT INTO effects VALUES ('stray')")
        own = connection.cursor()
        kept.append(own)
        transaction.on_commit(lambda: own.execute("INSERT INTO effects VALUES (%s)", [event.aggregate_id]))

    shop.put("1", "2")
    shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["1", "2"], {})


def test_an_alias_whose_driver_is_missing_does_not_stop_the_handlers(shop):
    queue = Queue(shop.queue)
    queue.on("placed")(lambda event: Effect.objects.create(name=event.aggregate_id))
    shop.put("1")
    legacy = connections.settings["default"] | {"ENGINE": "django.db.backends.oracle"}
    with patch.dict(connections.settings, legacy=legacy):
        shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["1"], {})


def test_a_spy_sees_the_calls_of_the_handler(shop):
    queue = Queue(shop.queue)

    @queue.on("placed")
    def handle(event):
        wrapper = connections["default"]
        with (
            patch.object(wrapper, "cursor", wraps=wrapper.cursor) as cursor,
            patch.object(wrapper, "commit", wraps=wrapper.commit) as commit,
        ):
            Effect.objects.create(name=event.aggregate_id)
            transaction.commit()
        assert (cursor.call_count, commit.call_count) == (1, 1)

    shop.put("1", "2")
    shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["1", "2"], {})


def test_a_hook_cannot_keep_its_atomic_open_beyond_the_commit(shop, caplog):
    queue = Queue(shop.queue)
    queue.around(lambda event: transaction.atomic())
    queue.on("placed")(lambda event: Effect.objects.create(name=event.aggregate_id))
    with pytest.raises(transaction.TransactionManagementError, match="pass_transaction"), transaction.atomic():
        queue.deliver("order", "delivered", "placed", {})
    shop.put("1")
    shop.work(queue)
    assert "is handled" not in caplog.text
    assert (shop.effects(), "pass_transaction=True" in shop.errors()["1"]) == ([], True)

    queue = Queue(shop.queue)
    queue.around(lambda event, connection: transaction.atomic(), pass_transaction=True)
    queue.on("placed")(lambda event: Effect.objects.create(name=event.aggregate_id))
    shop.put("2")
    shop.work(queue)
    assert shop.effects() == ["2"]


def test_what_a_plain_hook_writes_after_its_yield_commits_by_itself(shop, caplog):
    queue = Queue(shop.queue)
    queue.on("placed")(lambda event: 1 / int(event.aggregate_id))

    @queue.around
    @contextmanager
    def audit(event):
        yield
        enqueue(shop.queue, event.aggregate_id, "handled", {})
        Effect.objects.create(name=event.aggregate_id)

    shop.put("0", "1")
    shop.work(queue)
    events = shop.connection.execute("SELECT aggregate_id FROM outbox.events WHERE aggregate_type = %s", [shop.queue])
    assert (events.fetchall(), shop.effects(), list(shop.errors())) == ([("1",)], ["1"], ["0"])
    assert "is handled" not in caplog.text


@pytest.mark.parametrize("case", ["an inner outside()", "a failed callback"])
def test_a_plain_hook_can_enqueue_after_any_commit(shop, caplog, case):
    queue = Queue(shop.queue)
    queue.on("placed")(lambda event: transaction.on_commit(lambda: 1 / (case != "a failed callback")))

    @queue.around
    @contextmanager
    def audit(event):
        try:
            yield
        finally:
            enqueue(shop.queue, event.aggregate_id, "handled", {})

    if case == "an inner outside()":
        queue.around(lambda event: outside())
    shop.put("1")
    shop.work(queue)
    events = shop.connection.execute("SELECT aggregate_id FROM outbox.events WHERE aggregate_type = %s", [shop.queue])
    assert events.fetchall() == [("1",)]
    assert ["ZeroDivisionError" in line for line in caplog.messages] == ([True] if case == "a failed callback" else [])


def test_a_hook_and_later_handlers_can_use_a_cursor_in_its_own_thread(shop, caplog):
    queue, kept = Queue(shop.queue), []

    @queue.around
    @contextmanager
    def hook(event):
        kept.append(connection.cursor())
        yield
        kept[-1].execute("INSERT INTO effects VALUES (%s)", [f"after {event.aggregate_id}"])

    queue.on("placed")(lambda event: kept[0].execute("INSERT INTO effects VALUES (%s)", [event.aggregate_id]))
    shop.put("1", "2")
    shop.work(queue)
    assert (shop.effects(), shop.errors()) == (["1", "2", "after 1", "after 2"], {})


def test_a_hook_can_wrap_the_statements_of_a_handler_and_of_its_callbacks(shop):
    queue, seen = Queue(shop.queue), []

    def note(execute, sql, values, *arguments):
        seen.extend(values)
        return execute(sql, values, *arguments)

    queue.around(lambda event: connection.execute_wrapper(note))

    @queue.on("placed")
    def handle(event):
        Effect.objects.create(name="a")
        transaction.on_commit(lambda: Effect.objects.create(name="b"))

    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), seen) == (["a", "b"], ["a", "b"])
