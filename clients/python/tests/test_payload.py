"""Payloads arrive as they were given, and a wrong one names its field. These tests need no database."""

import enum
import json
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal, NewType, NotRequired, Required, TypedDict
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


@dataclass
class Placed:
    total: int


@dataclass
class Paid:
    total: int
    method: str


class PlacedDict(TypedDict):
    total: int


class PaidDict(PlacedDict):
    method: str


class PlacedModel(pydantic.BaseModel):
    total: int


class PaidModel(PlacedModel):
    way: str = pydantic.Field(alias="method")


PLACED, PAID = '{"total": 1}', '{"total": 1, "method": "card"}'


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


@pytest.mark.parametrize("paid", [Paid, PaidDict, PaidModel])
@pytest.mark.parametrize("placed", [Placed, PlacedDict, PlacedModel])
def test_a_union_gives_the_fullest_match(placed, paid):
    for union in placed | paid, paid | placed, placed | paid | None:
        assert received(union, PAID).payload == received(paid, PAID).payload
        assert received(union, PLACED).payload == received(placed, PLACED).payload


def test_nested_fields_count_towards_the_fullest_match():
    assert received(list[Placed] | list[Paid], f"[{PAID}]").payload == [Paid(1, "card")]


@pytest.mark.parametrize("placed", [Placed, PlacedModel])
def test_a_dict_in_a_union_keeps_its_place(placed):
    assert received(placed | dict[str, Any], PAID).payload == placed(total=1)
    assert received(placed | dict[str, Any], '{"other": 1}').payload == {"other": 1}
    assert received(dict[str, Any] | placed, PLACED).payload == {"total": 1}


def test_pydantic_obeys_the_discriminator_of_a_union():
    class Refunded(PlacedModel):
        pass

    members = Annotated[PlacedModel, pydantic.Tag("placed")] | Annotated[Refunded, pydantic.Tag("refunded")]
    either = Annotated[members, pydantic.Discriminator(lambda value: "refunded" if value["total"] < 0 else "placed")]

    @dataclass
    class Entries:
        entries: list[either]

    assert type(received(either, '{"total": -1}').payload) is Refunded
    entries = received(Entries, '{"entries": [{"total": -1}, {"total": 1}]}').payload.entries
    assert [type(entry) for entry in entries] == [Refunded, PlacedModel]


def test_the_metadata_of_another_type_changes_nothing():
    kind = dict[Annotated[int, "a day"], Annotated[float, "a share"] | Annotated[int, "a count"]]
    assert repr(received(kind, '{"7": 1}').payload) == "{7: 1}"


def test_a_postponed_annotation_says_whether_a_key_is_required():
    class Note(TypedDict):
        text: "NotRequired[str]"
        author: "Annotated[NotRequired[str], 'a name']"

    class Remark(TypedDict, total=False):
        text: "Required[str]"

    assert received(Note, "{}").payload == {}
    assert received(Note, '{"text": "a", "author": "b"}').payload == {"text": "a", "author": "b"}
    with pytest.raises(TypeError, match=r"payload\.text is missing"):
        received(Remark, "{}")


def test_an_error_says_that_a_type_is_not_supported():
    with pytest.raises(TypeError, match="timedelta, which only a pydantic model can read"):
        received(list[timedelta], '["PT1S"]')


@pytest.mark.parametrize("family", ["dataclass", "TypedDict", "model"])
def test_a_payload_without_any_field_of_its_class_fails(family):
    @dataclass
    class Defaults:
        total: int = 0

    class DefaultsDict(TypedDict, total=False):
        total: int

    class DefaultsModel(pydantic.BaseModel):
        total: int = 0

    kind = {"dataclass": Defaults, "TypedDict": DefaultsDict, "model": DefaultsModel}[family]
    for text in "{}", '{"total": 0, "colour": "red"}':
        received(kind, text)
    for annotation in kind, kind | None:
        with pytest.raises(TypeError, match=rf"none of the fields of {kind.__name__}.*{kind.__name__} \| dict"):
            received(annotation, '{"Total": 5}')
    assert received(kind | dict, '{"Total": 5}').payload == {"Total": 5}
    assert received(kind | dict, '{"total": 5}').payload == kind(total=5)


@pytest.mark.parametrize("payload", [{"x": float("nan")}, {"x": object()}, [{"x": {1: "a", "1": "b"}}]])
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


def test_a_long_number_of_a_structured_event_keeps_its_digits_in_a_union():
    text = f'{{"specversion": "1.0", "type": "placed", "data": {{"total": {TOTAL}}}}}'
    assert received(dict[str, Decimal] | None, text).payload == {"total": TOTAL}


def test_a_later_class_of_a_union_cannot_fail_a_payload_that_fits_an_earlier():
    @dataclass
    class Placed:
        total: int

    @dataclass
    class Refunded:
        total: int

        def __post_init__(self):
            assert self.total < 0

    assert codec.read(Placed | Refunded, '{"total": 1}', None, is_envelope=False) == Placed(1)


def test_a_class_with_only_the_reading_method_of_a_model():
    class Own(dict):
        @classmethod
        def model_validate_json(cls, text):
            return cls(json.loads(text))

    assert codec.read(Own, '{"total": 1}', None, is_envelope=False) == {"total": 1}


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Logins(pydantic.BaseModel):
    logins: dict[str, list[Login]]


class Loose(pydantic.BaseModel, extra="allow"):
    value: Any = None


class ReadByAlias(pydantic.BaseModel):
    total: int = pydantic.Field(0, validation_alias="sum")


class WrittenByAlias(pydantic.BaseModel):
    total: int = pydantic.Field(serialization_alias="sum")


class Excluding(pydantic.BaseModel):
    count: int = 1
    total: int = pydantic.Field(0, exclude=True)


class Rated(pydantic.BaseModel):
    rate: float | None


class Holder(pydantic.BaseModel):
    placed: PlacedModel


@pytest.mark.parametrize(
    "model",
    [
        Login(password="hidden"),
        Logins(logins={"a": [Login(password="hidden")]}),
        Loose(value=[pydantic.SecretStr("hidden")]),
        Loose(other=Login(password="hidden")),
        Loose(value=float("nan")),
        ReadByAlias(sum=5),
        WrittenByAlias(total=5),
        Excluding(total=5),
        Rated(rate=float("inf")),
        Holder(placed=PaidModel(total=1, method="card")),
    ],
    ids=lambda model: type(model).__name__,
)
def test_a_model_that_would_arrive_with_other_values_is_refused(model):
    for payload in model, {"nested": [model]}:
        with pytest.raises((TypeError, ValueError)) as error:
            codec.write(payload)
        assert "hidden" not in str(error.value)


def test_the_remedies_for_a_refused_model_work():
    class Open(Login):
        @pydantic.field_serializer("password", when_used="json")
        def reveal(self, secret):
            return secret.get_secret_value()

    with pytest.raises(TypeError, match=r'Excluding\.total .* field_serializer.* model_dump\(mode="json"'):
        codec.write(Excluding(total=5))
    assert codec.write(Excluding(total=5).model_dump(mode="json", by_alias=True)) == '{"count": 1}'
    assert received(Open, codec.write(Open(password="hidden"))).payload == Open(password="hidden")


def test_a_model_that_loses_no_value_is_written():
    class Rich(pydantic.BaseModel):
        delay: timedelta = timedelta(seconds=1.5)
        keys: frozenset[UUID] = frozenset({uuid4(), uuid4()})
        by_day: dict[date, tuple[Decimal, Size]] = pydantic.Field({date(2030, 1, 2): (TOTAL, Size.SMALL)})
        paid: PaidModel = PaidModel(total=1, method="card")
        line: Line = Line(Sku("a"), Size.SMALL)
        stars: str = "**********"

        @pydantic.computed_field
        def double(self) -> int:
            return 2

    untyped = [VALUES, (1, Size.SMALL), {7: timedelta(1)}, {uuid4(), uuid4()}, Rich(), Plain(**VALUES)]
    for model in Rich(), Excluding(), pydantic.RootModel[list[Rich]]([Rich()]):
        assert received(type(model), codec.write(model)).payload == model
    assert received(Loose, codec.write(Loose(value=untyped, other=TOTAL))).payload.other == str(TOTAL)


@pytest.mark.parametrize("wrap", ["{}", '{{"specversion": "1.0", "type": "placed", "data": {}}}'])
def test_a_long_number_keeps_its_digits_as_an_int_or_a_decimal(wrap):
    class Exact(pydantic.BaseModel):
        total: Decimal
        count: Decimal
        rate: Any

    text = wrap.format(f'{{"total": {TOTAL}, "count": {2**80 + 1}, "rate": 0.1}}')
    expected = {"total": TOTAL, "count": 2**80 + 1, "rate": 0.1}
    for kind in Any, dict, dict[str, Any]:
        assert received(kind, text).payload == expected | {"total": float(TOTAL)}
    assert received(dict[str, float | Decimal], text).payload == expected
    for kind in Exact, Exact | None, Exact | PaidModel:
        assert vars(received(kind, text).payload) == expected


def test_a_number_that_no_float_can_hold_fails():
    with pytest.raises(TypeError, match="float"):
        received(float, f"1{'0' * 400}.5")


def test_a_strict_model_arrives_inside_a_list():
    class Strict(Model, strict=True):
        pass

    assert received(list[Strict], codec.write([Strict(**VALUES)])).payload == [Strict(**VALUES)]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (datetime | date, date(2030, 1, 2)),
        (list[datetime] | list[date], [date(2030, 1, 2)]),
        (date | Decimal, Decimal("20300102")),
        (Decimal | float, 0.1),
        (list[float] | list[int], [2**80 + 1]),
    ],
)
def test_a_union_gives_the_type_that_was_enqueued(kind, value):
    assert repr(received(kind, codec.write(value)).payload) == repr(value)


@pytest.mark.parametrize("family", ["dataclass", "model"])
def test_a_union_does_not_guess_between_its_classes(family):
    base, define = (object, dataclass) if family == "dataclass" else (pydantic.BaseModel, lambda kind: kind)

    @define
    class Opened(base):
        total: int

    @define
    class Closed(base):
        total: int

    @define
    class Discounted(base):
        total: int
        discount: int = 10

    assert received(Discounted | Opened, codec.write(Opened(total=1))).payload == Opened(total=1)
    with pytest.raises(TypeError, match="both Opened and Closed"):
        received(Opened | Closed, codec.write(Closed(total=1)))


def test_a_field_that_is_no_argument_of_its_dataclass_arrives():
    @dataclass(frozen=True)
    class Stamped:
        key: UUID = field(default_factory=uuid4, init=False)

    stamped = Stamped()
    assert received(Stamped, codec.write(stamped)).payload == stamped


def test_a_field_that_its_dataclass_computes_keeps_that_value():
    @dataclass
    class Halved:
        total: int
        half: Any = field(init=False)
        third: Any = field(init=False, default=None)

        def __post_init__(self):
            self.half, self.third = Decimal(self.total) / 2, Decimal(self.total) / 3

    assert received(Halved, codec.write(Halved(3))).payload == Halved(3)


def test_a_field_that_its_dataclass_would_compute_anew_arrives_as_it_was_enqueued():
    @dataclass
    class Stamped:
        key: UUID = field(init=False)
        at: datetime | None = field(init=False, default=None)

        def __post_init__(self):
            self.key, self.at = uuid4(), datetime.now(UTC)

    stamped = Stamped()
    assert received(list[Stamped], codec.write([stamped])).payload == [stamped]
    with pytest.raises(TypeError, match=r"payload\.key"):
        received(Stamped, '{"key": 1}')


def test_a_long_fraction_is_a_float_in_a_model_unless_its_field_has_a_decimal():
    class Part(pydantic.BaseModel, strict=True):
        exact: list[Decimal] = pydantic.Field(alias="sums")
        rate: float

    class Report(pydantic.BaseModel, strict=True):
        either: float | str
        loose: dict
        value: pydantic.JsonValue
        parts: dict[str, Part | None]

    part = '{"sums": [N], "rate": N}'
    text = f'{{"either": N, "loose": {{"a": N}}, "value": N, "parts": {{"a": {part}}}}}'.replace("N", str(TOTAL))
    near = float(TOTAL)
    expected = Report(either=near, loose={"a": near}, value=near, parts={"a": Part(sums=[TOTAL], rate=near)})
    assert received(Report, text).payload == expected
    assert received(pydantic.RootModel[list[Decimal]], f"[{TOTAL}]").payload.root == [TOTAL]


def test_secrets_in_a_set_and_a_validator_that_needs_a_context_are_refused_with_the_remedy():
    class Keys(pydantic.BaseModel):
        keys: set[pydantic.SecretStr]

    class Rated(pydantic.BaseModel):
        total: Annotated[int, pydantic.AfterValidator(lambda total, info: total * info.context["rate"])]

    for model in Keys(keys={"hidden"}), Rated.model_validate({"total": 1}, context={"rate": 1}):
        with pytest.raises(TypeError, match="model_dump"):
            codec.write(model)


def test_an_alias_in_a_dataclass_of_pydantic_fails():
    @pydantic.dataclasses.dataclass
    class Aliased:
        total: int = pydantic.Field(0, alias="sum")

    with pytest.raises(TypeError, match="BaseModel"):
        received(Aliased, codec.write(Aliased(sum=5)))
