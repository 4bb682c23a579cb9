"""Payloads arrive as they were given, and a wrong one names its field. These tests need no database."""

import enum
import json
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, Literal, NewType, TypedDict
from uuid import UUID, uuid4

import pydantic
import pytest

from pg_outbox._core import codec
from pg_outbox._core.message import Message

TOTAL = Decimal("12345678901234567890.123456789012345678900")
VALUES = {"total": TOTAL, "at": datetime(2030, 1, 2, 3, 4, 5, 6, UTC), "key": uuid4(), "count": 2**80 + 1}
Sku = NewType("Sku", str)


class Size(enum.Enum):
    SMALL = "s"


class Address(TypedDict):
    city: str


@dataclass
class Line:
    sku: Sku
    size: Size
    weight: float | None = None


@dataclass
class Order:
    lines: list[Line]
    address: Address
    state: Literal["new", "paid"]
    by_day: dict[int, tuple[date, Decimal]]
    tags: frozenset[str]
    extra: dict[str, Any] = field(default_factory=dict)


@dataclass
class Plain:
    total: Decimal
    at: datetime
    key: UUID
    count: int


class Model(pydantic.BaseModel):
    total: Decimal
    at: datetime
    key: UUID
    count: int


def received(kind, payload_json, headers="{}", body_hex=None):
    return Message(str(uuid4()), "placed", "order", "1", None, "", 1, headers, payload_json, body_hex).to_event(kind)


@pytest.mark.parametrize("reader", [Plain, Model])
@pytest.mark.parametrize("writer", [dict, Plain, Model])
def test_values_arrive_as_they_were_given(writer, reader):
    payload = received(reader, codec.write(writer(**VALUES))).payload
    assert vars(payload) == VALUES
    assert str(payload.total) == str(TOTAL)


def test_nested_types_arrive():
    lines = [Line(Sku("a"), Size.SMALL, 0.1), Line(Sku("b"), Size.SMALL)]
    order = Order(lines, {"city": "Bern"}, "new", {7: (date(2030, 1, 2), TOTAL)}, frozenset("xy"), {"rate": [0.1]})
    assert received(Order, codec.write(order)).payload == order


def test_a_long_number_keeps_its_digits_in_a_dataclass():
    text = codec.write(VALUES).replace(f'"{TOTAL}"', str(TOTAL))
    assert received(Plain, text).payload.total == TOTAL


def test_an_unknown_field_is_ignored():
    assert received(Line, '{"sku": "a", "size": "s", "colour": "red"}').payload == Line(Sku("a"), Size.SMALL)


@pytest.mark.parametrize(
    ("change", "name"),
    [({"total": "secret"}, "total"), ({"count": True}, "count"), ({"key": "secret"}, "key"), ({"at": None}, "at")],
)
def test_an_error_names_the_field_but_not_its_value(change, name):
    with pytest.raises(TypeError, match=rf"payload\.{name} ") as error:
        received(Plain, codec.write(VALUES | change))
    assert "secret" not in str(error.value)


def test_a_missing_field_fails():
    with pytest.raises(TypeError, match=r"payload\.size"):
        received(Line, '{"sku": "a"}')


@pytest.mark.parametrize("payload", [{"x": float("nan")}, {"x": object()}])
def test_what_json_cannot_hold_is_refused(payload):
    with pytest.raises((TypeError, ValueError)):
        codec.write(payload)


def test_only_a_handler_for_bytes_gets_a_body_that_is_not_json():
    assert received(bytes, None, body_hex="00ff").payload == b"\x00\xff"
    with pytest.raises(ValueError, match="not JSON"):
        received(Any, None, body_hex="00ff")


def test_a_structured_event_looks_like_a_binary_one():
    envelope = {"specversion": "1.0", "type": "placed", "source": "my shop"}
    event = received(Any, json.dumps(envelope | {"data": {"total": 1.5}}))
    assert (event.payload, event.headers["ce-source"]) == ({"total": 1.5}, "my%20shop")
    assert received(bytes, json.dumps(envelope | {"data_base64": "AP8="})).payload == b"\x00\xff"
    assert received(Any, json.dumps(envelope), headers='{"ce-id": "1"}').payload == envelope
