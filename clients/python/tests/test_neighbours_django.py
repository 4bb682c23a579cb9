"""A worker beside Django's routers, django-tenants and Celery."""

from contextlib import contextmanager, nullcontext

import pytest
from django.db import connections, transaction
from django_models import Effect

from pg_outbox import outside
from pg_outbox.django import Queue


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
