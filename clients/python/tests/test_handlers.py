"""What a worker does with a handler that it cannot honour, and what it reports of one that fails."""

import asyncio
import math
import re
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated, Any, Literal

import psycopg
import pydantic
import pytest

from pg_outbox import Event, Park, RetryAfter, Snooze, Worker
from pg_outbox._worker import deadlocks
from pg_outbox.psycopg import AsyncQueue, Queue


@dataclass
class Part:
    name: Literal["a", "b"]
    parts: "tuple[Part, ...]"
    prices: dict[str, Decimal | None]


@dataclass
class Delayed:
    delays: list[timedelta]


@dataclass
class Unresolved:
    customer: "Customer"  # noqa: F821


class Waited(pydantic.BaseModel):
    delay: timedelta


def warnings_of(caplog):
    return [each.getMessage() for each in caplog.records if (each.name, each.levelname) == ("pg_outbox", "WARNING")]


def work_beside(shop, annotation):
    """Handles a message in a queue whose other handler has this annotation."""
    queue = Queue(shop.queue, psycopg.connect)
    queue.on("placed")(lambda event, connection: connection.execute("INSERT INTO effects VALUES ('placed')"))

    @queue.on("delayed")
    def handle(event: annotation, connection):
        pass

    shop.put("1")
    shop.work(queue)
    assert shop.effects() == ["placed"]


@pytest.mark.parametrize(
    ("annotation", "words"),
    [
        (Event[Delayed], "payload.delays[] has the type timedelta"),
        (Event[Part | Unresolved], "'Customer' is not defined"),
        (Event[Part] | Event[Delayed], "payload.delays[] has the type timedelta"),
        (dict[str, Event[Part]], "Event[A | B]"),
    ],
)
def test_an_annotation_that_cannot_be_honoured_is_refused_at_the_start(shop, annotation, words):
    with pytest.raises(ValueError, match=f"'delayed'.*{re.escape(words)}"):
        work_beside(shop, annotation)
    assert (shop.effects(), shop.errors()) == ([], {})


@pytest.mark.parametrize(
    "annotation",
    [Event[Part] | Event[Waited], Event[Waited] | None, list[Event[Part] | Event[Waited]], Iterable[Event[Waited]]],
)
def test_each_form_of_an_annotation_checks_the_payload(shop, annotation):
    queue, seen = Queue(shop.queue, psycopg.connect), []

    @queue.on("placed")
    def handle(event: annotation, connection):
        seen.append(event.payload)

    shop.put("1", payload={"delay": "PT1S"})
    shop.put("2", payload={"delay": "soon"})
    shop.work(queue)
    assert (seen, list(shop.errors())) == ([Waited(delay=timedelta(seconds=1))], ["2"])


async def test_a_second_worker_of_a_queue_needs_the_same_handlers(shop):
    def queue_with(**handlers):
        queue = Queue(shop.queue, psycopg.connect, ignore_unknown=True)
        for event_type, handler in handlers.items():
            queue.on(event_type)(handler)
        return queue

    def writing(name):
        return lambda event, connection: connection.execute("INSERT INTO effects VALUES (%s)", [name])

    async with Worker(queue_with(placed=writing("first"))), Worker(queue_with(placed=writing("replica"))):
        for rival in queue_with(paid=writing("paid")), queue_with(placed=lambda event, connection: None):
            with pytest.raises(ValueError, match="all handlers on one Queue"):
                await Worker(rival).__aenter__()
    shop.put("1")
    async with Worker(queue_with(placed=writing("placed"), paid=writing("paid")), until_idle=True) as worker:
        await worker.wait()
    assert shop.effects() == ["placed"]


@pytest.mark.parametrize(
    "annotation", [Event, Event[Any], Event[bytes], Event[Part], Event[Waited | None], Annotated[Event[dict], "a note"]]
)
def test_a_sound_annotation_gets_no_warning(shop, caplog, annotation):
    work_beside(shop, annotation)
    assert warnings_of(caplog) == []


def generator(event, connection):
    yield connection.execute("INSERT INTO effects VALUES ('generator')")


async def async_generator(event, connection):
    yield connection.execute("INSERT INTO effects VALUES ('async generator')")


@pytest.mark.parametrize("handler", [generator, async_generator])
def test_a_generator_is_refused_at_the_start_and_in_a_test(shop, handler):
    queue = Queue(shop.queue, psycopg.connect)
    queue.on("placed")(handler)
    shop.put("1")
    with pytest.raises(ValueError, match="yield"):
        shop.work(queue)
    with psycopg.connect() as connection, pytest.raises(ValueError, match="yield"):
        queue.deliver(connection, "order", 2, "placed", {})
    assert (shop.effects(), shop.errors()) == ([], {})


def test_the_halves_of_a_batch_get_fresh_payloads_and_headers(shop):
    queue, seen = Queue(shop.queue, psycopg.connect), []

    @queue.on_batch("placed")
    def handle(events, connection):
        for event in events:
            seen.append((event.payload.pop("total", None), "spoiled" in event.headers))
            event.headers["spoiled"] = "yes"
        if len(events) > 1:
            raise ValueError

    shop.put("1", "2", payload={"total": 5})
    shop.work(queue)
    assert seen == [(5, False)] * 4


def caused(error, cause):
    error.__cause__ = cause
    return error


def test_the_recorded_error_has_its_innermost_cause(shop):
    queue = AsyncQueue(shop.queue, psycopg.AsyncConnection.connect)
    errors = {
        "park": caused(Park("no customer"), KeyError("ann")),
        "long": caused(RuntimeError("x" * 2000), caused(ValueError("between"), OSError("no route"))),
        "repeated": caused(RuntimeError("the driver says: no table"), ValueError("no table")),
    }

    async def branch(error):
        raise error

    @queue.on("placed")
    async def handle(event, connection):
        if event.aggregate_id != "park":
            raise errors[event.aggregate_id]
        async with asyncio.TaskGroup() as group:
            group.create_task(branch(errors["park"]))

    shop.put(*errors)
    shop.work(queue)
    recorded = shop.errors()
    assert recorded["park"].endswith("Park: no customer, caused by KeyError: 'ann'")
    assert re.fullmatch("RuntimeError: x+, caused by OSError: no route", recorded["long"])
    assert recorded["repeated"] == "RuntimeError: the driver says: no table"


def test_retry_after_is_a_warning_without_a_traceback(shop, caplog):
    queue = Queue(shop.queue, psycopg.connect)

    @queue.on("placed")
    def handle(event, connection):
        raise RetryAfter(60, "the bank is busy")

    shop.put("1")
    shop.work(queue)
    (warning,) = warnings_of(caplog)
    assert "the bank is busy" in warning
    assert "Traceback" not in caplog.text


@pytest.mark.parametrize("wait", [-1, math.nan, math.inf, timedelta(days=360, seconds=1)])
def test_a_negative_or_endless_snooze_is_refused(wait):
    with pytest.raises(ValueError, match="Snooze"):
        Snooze(wait)


def test_a_deadline_that_has_just_passed_is_a_snooze_of_zero():
    assert Snooze(-0.0002).seconds == Snooze(timedelta(milliseconds=-900)).seconds == 0


def snoozing(shop, wait, connect=psycopg.connect):
    queue = Queue(shop.queue, connect)

    @queue.on("placed")
    def handle(event, connection):
        connection.execute("INSERT INTO effects VALUES ('too early')")
        raise Snooze(wait)

    return queue


def snoozed(shop):
    query = "SELECT aggregate_id FROM outbox.failing_messages WHERE durable = %s AND last_error IS NULL"
    return [aggregate_id for (aggregate_id,) in shop.connection.execute(query, [shop.queue])]


def test_a_handler_can_snooze_for_360_days(shop):
    shop.put("1")
    shop.work(snoozing(shop, timedelta(days=360)))
    assert (snoozed(shop), shop.effects(), shop.errors()) == (["1"], [], {})


def test_a_retry_after_365_days_is_given_back(shop):
    queue = Queue(shop.queue, psycopg.connect)

    @queue.on("placed")
    def handle(event, connection):
        raise RetryAfter(timedelta(days=365), "next year")

    shop.put("1")
    shop.work(queue)
    assert "next year" in shop.errors()["1"]


def test_deliver_raises_a_snooze(shop):
    with psycopg.connect() as connection:
        with pytest.raises(Snooze):
            snoozing(shop, 0).deliver(connection, "order", 1, "placed", {})
        assert connection.execute("TABLE effects").fetchall() == []


def test_equally_exact_handlers_and_other_sizes_are_refused(shop):
    queue = Queue(shop.queue, psycopg.connect)
    queue.on_batch("cancelled")(generator)
    queue.on_batch("cancelled", aggregate_type="parcel")(generator)
    with pytest.raises(ValueError, match="'cancelled' of 'parcel'"):
        queue.on_batch("cancelled", aggregate_type="parcel")(generator)
    for register in queue.on("paid"), queue.on_batch("paid", size=5):
        with pytest.raises(ValueError, match="one size"):
            register(generator)


def test_the_handlers_of_a_batch_keep_the_order_of_each_aggregate(shop):
    queue, seen = Queue(shop.queue, psycopg.connect), {"1": [], "2": []}

    def noting(name):
        def handle(events, connection):
            for event in events:
                seen[event.aggregate_id].append((name, event.type))

        return handle

    histories = {"1": ["a", "b", "a", "a"], "2": ["b", "a", "b"]}
    for name in "a", "b":
        queue.on_batch(name)(noting(name))
    for aggregate_id, types in histories.items():
        for name in types:
            put = "SELECT outbox.put_message(%s, 'order', %s, %s, '{}')"
            shop.connection.execute(put, [shop.queue, aggregate_id, name])
    shop.work(queue)
    assert seen == {aggregate_id: [(name, name) for name in types] for aggregate_id, types in histories.items()}


@dataclass
class Priced:
    total: int


def test_only_the_rejected_payload_of_a_batch_pays_and_its_field_is_named(shop):
    queue = Queue(shop.queue, psycopg.connect)

    @queue.on_batch("placed")
    def handle(events: list[Event[Priced]], connection):
        for event in events:
            connection.execute("INSERT INTO effects VALUES (%s)", [event.aggregate_id])

    for aggregate_id, total in ("1", 1), ("2", "much"), ("3", 3):
        shop.put(aggregate_id, payload={"total": total})
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == (["1", "3"], ["2"])
    assert "payload.total" in shop.errors()["2"]


def test_the_pause_of_batches_doubles_only_while_deadlocks_recur(monkeypatch):
    clock = SimpleNamespace(now=0)
    monkeypatch.setattr(deadlocks, "time", SimpleNamespace(monotonic=lambda: clock.now))
    pause = deadlocks.BatchPause()

    def length_after(seconds):
        clock.now += seconds
        began_at = clock.now
        while pause.is_on or clock.now == began_at:
            pause.note_deadlock()
            clock.now += 1
        return clock.now - began_at

    assert [length_after(seconds) for seconds in (0, 29, 0, 0, 0, 0, 0, 601)] == [30, 60, 120, 240, 480, 600, 600, 30]


DEADLOCK = "DO $$ BEGIN RAISE deadlock_detected; END $$"


@pytest.mark.parametrize("is_batch", [False, True])
def test_a_lone_message_that_always_deadlocks_is_parked(shop, is_batch):
    queue = Queue(shop.queue, psycopg.connect)
    register = queue.on_batch if is_batch else queue.on
    calls = iter(range(3))
    register("placed")(lambda events, connection: connection.execute(DEADLOCK if next(calls) < 2 else "SELECT"))
    shop.put("1")
    shop.work(queue)
    assert list(shop.errors()) == ["1"]


def test_park_holds_for_a_single_message_that_deadlocks_during_the_pause(shop):
    queue, sizes = Queue(shop.queue, psycopg.connect), []

    @queue.on_batch("placed")
    def handle(events, connection):
        sizes.append(len(events))
        try:
            connection.execute(DEADLOCK if len(sizes) <= 3 else "SELECT")
        except psycopg.errors.DeadlockDetected as error:
            raise Park("no stock") from error

    shop.put("1", "2")
    shop.work(queue)
    assert (sizes, sorted(shop.errors())) == ([2, 1, 1], ["1", "2"])


def test_a_snooze_hides_no_other_error_of_its_group(shop):
    queue = Queue(shop.queue, psycopg.connect)
    errors = {
        "bug": ExceptionGroup("tasks", [Snooze(60), KeyError("ann")]),
        "park": ExceptionGroup("tasks", [Snooze(60), Park("never")]),
        "snoozes": ExceptionGroup("tasks", [Snooze(60), caused(Snooze(60), OSError())]),
        "caused": caused(Snooze(60), ExceptionGroup("tasks", [OSError()])),
    }

    @queue.on("placed")
    def handle(event, connection):
        raise errors[event.aggregate_id]

    shop.put(*errors)
    shop.work(queue)
    causes = {name: error.partition("caused by ")[2] for name, error in shop.errors().items()}
    assert (causes, sorted(snoozed(shop))) == ({"bug": "KeyError: 'ann'", "park": "Park: never"}, ["caused", "snoozes"])
