"""What a worker does with a handler that it cannot honour, and what it reports of one that fails."""

import asyncio
import re
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal

import psycopg
import pydantic
import pytest

from pg_outbox import Event, Park, RetryAfter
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
        (Event[Part] | Event[Waited], "Event[A | B]"),
    ],
)
def test_an_annotation_that_cannot_be_honoured_is_named_at_the_start(shop, caplog, annotation, words):
    work_beside(shop, annotation)
    (warning,) = warnings_of(caplog)
    assert words in warning
    assert "'delayed'" in warning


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
def test_a_generator_is_named_at_the_start_and_consumes_no_event(shop, caplog, handler):
    queue = Queue(shop.queue, psycopg.connect)
    queue.on("placed")(handler)
    shop.put("1")
    shop.work(queue)
    assert (shop.effects(), list(shop.errors())) == ([], ["1"])
    (warning,) = warnings_of(caplog)
    assert "yield" in warning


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
