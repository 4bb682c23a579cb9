"""deliver() and enqueue() in the transaction of pytest-django, which is that of Django's TestCase."""

import pytest
from django.core.management import CommandError, call_command
from django.db import IntegrityError, connection, transaction
from django_models import Effect

from pg_outbox import OutsideTransaction
from pg_outbox.django import Queue, enqueue
from pg_outbox.management.commands.outbox_worker import Command


@pytest.fixture
def queue(shop):
    """A test names it before the fixture db, so that the test is rolled back before its queue is dropped."""
    queue = Queue(shop.queue)

    @queue.on("placed")
    def handle(event):
        Effect.objects.create(name=event.aggregate_id)
        enqueue("invoice", event.aggregate_id, "billed", {"total": event.payload["total"]})

    return queue


def names():
    return sorted(effect.name for effect in Effect.objects.all())


def test_only_the_test_sees_the_effects(queue, shop, db):
    Effect.objects.create(name="0")
    queue.deliver("order", 1, "placed", {"total": 5})
    assert names() == ["0", "1"]
    assert shop.effects() == []


def test_a_failure_is_raised_and_undone_and_the_test_goes_on(queue, db):
    Effect.objects.create(name="0")
    with pytest.raises(KeyError):
        queue.deliver("order", 1, "placed", {})
    with pytest.raises(IntegrityError):
        queue.deliver("order", 0, "placed", {"total": 5})
    assert names() == ["0"]
    queue.deliver("order", 1, "placed", {"total": 5})
    assert names() == ["0", "1"]


def test_a_repeated_event_has_one_effect(queue, db):
    for aggregate_id in 1, 2:
        queue.deliver("order", aggregate_id, "placed", {"total": 5}, event_id="0190f5fe-7d4e-7cc1-a5cf-6f0e5f1d2c3b")
    assert names() == ["1"]


def test_deferred_foreign_keys_are_checked(queue, db):
    cursor = connection.cursor()
    cursor.execute("CREATE TABLE lines (effect text REFERENCES effects DEFERRABLE INITIALLY DEFERRED)")
    queue.on("paid")(lambda event: connection.cursor().execute("INSERT INTO lines VALUES ('missing')"))
    with pytest.raises(IntegrityError):
        queue.deliver("order", 1, "paid", {})


def test_a_test_can_capture_the_hooks_of_on_commit(queue, db, django_capture_on_commit_callbacks):
    sent = []
    queue.on("paid")(lambda event: transaction.on_commit(lambda: sent.append(event.aggregate_id)))
    with django_capture_on_commit_callbacks(execute=True):
        queue.deliver("order", 1, "paid", {})
    assert sent == ["1"]


def test_the_transaction_of_a_test_does_not_hide_a_missing_atomic(db):
    with pytest.raises(OutsideTransaction):
        enqueue("order", 1, "placed", {})
    with transaction.atomic():
        enqueue("order", 1, "placed", {})


def test_a_worker_says_that_it_cannot_see_the_transaction_of_a_test(queue, db):
    with pytest.raises(CommandError, match=r"deliver\(\)"):
        call_command(Command(), queue.name, "--until-idle")


def test_a_worker_runs_beside_the_transaction_of_an_application(queue, shop, django_db_blocker):
    shop.put("1", payload={"total": 5})
    with django_db_blocker.unblock(), transaction.atomic():
        call_command(Command(), queue.name, "--until-idle")
    assert shop.effects() == ["1"]


def test_a_callback_may_write_to_another_alias_as_in_a_worker(shop, other_database, django_db_blocker):
    queue = Queue(shop.queue)
    queue.on("placed")(lambda event: transaction.on_commit(lambda: Effect.objects.using("other").create(name="late")))
    with django_db_blocker.unblock():
        queue.deliver("order", 1, "placed", {})
    assert other_database.execute("SELECT name FROM effects").fetchall() == [("late",)]
