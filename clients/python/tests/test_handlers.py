"""What a worker does with a handler that it cannot honour, or whose work has not happened."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal

import psycopg
import pydantic
import pytest

from pg_outbox import Event
from pg_outbox.psycopg import Queue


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
