"""Checks parsed JSON against an annotation, and builds the value that it names.

Unknown fields are ignored, so that a producer can add one. An error names the field, but never its value.
"""

import dataclasses
from collections import abc
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import cache
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict
from uuid import UUID

# For each scalar, the types of JSON that it is made from, and how.
_SCALARS: dict[Any, tuple[tuple[type, ...], abc.Callable[[Any], Any]]] = {
    str: ((str,), str),
    bool: ((bool,), bool),
    int: ((int,), int),
    float: ((int, Decimal), float),
    Decimal: ((int, Decimal, str), Decimal),
    UUID: ((str,), UUID),
    datetime: ((str,), datetime.fromisoformat),
    date: ((str,), date.fromisoformat),
    time: ((str,), time.fromisoformat),
    NoneType: ((NoneType,), lambda _: None),
}
_COLLECTIONS: dict[Any, Any] = {list: list, abc.Sequence: list, tuple: tuple, set: set, frozenset: frozenset}


def convert(kind: Any, value: Any, path: str = "payload") -> Any:
    """The value must have been parsed with parse_float=Decimal, so that a Decimal keeps all its digits."""
    origin, arguments = get_origin(kind) or kind, get_args(kind)

    if origin in _SCALARS:
        return _scalar(origin, value, path)
    if kind in (Any, object):
        return _with_floats(value)
    if origin in (Union, UnionType):
        return _one_of(arguments, value, path)
    if origin is Literal and value in arguments:
        return value
    if origin in _COLLECTIONS and isinstance(value, list):
        return _collection(origin, arguments, value, path)
    if origin in (dict, abc.Mapping) and isinstance(value, dict):
        return _mapping(arguments, value, path)
    if (dataclasses.is_dataclass(kind) or is_typeddict(kind)) and isinstance(value, dict):
        return _record(kind, value, path)
    if hasattr(kind, "model_validate"):
        return kind.model_validate(value)
    if isinstance(kind, type) and issubclass(kind, Enum):
        with suppress(ValueError):
            return kind(_with_floats(value))
    # A NewType has the first, and an alias of the statement "type" the second.
    if meant := getattr(kind, "__supertype__", None) or getattr(kind, "__value__", None):
        return convert(meant, value, path)
    raise _mismatch(kind, path)


def _mismatch(kind: Any, path: str) -> TypeError:
    return TypeError(f"{path} is not a valid {kind.__name__ if isinstance(kind, type) else kind}")


def _scalar(kind: Any, value: Any, path: str) -> Any:
    sources, make = _SCALARS[kind]
    if type(value) in sources:
        with suppress(ValueError, ArithmeticError):
            return make(value)
    raise _mismatch(kind, path)


def _with_floats(value: Any) -> Any:
    """Returns what json.loads() gives by default."""
    if isinstance(value, list):
        return [_with_floats(item) for item in value]
    if isinstance(value, dict):
        return {key: _with_floats(item) for key, item in value.items()}
    return float(value) if isinstance(value, Decimal) else value


def _one_of(kinds: tuple[Any, ...], value: Any, path: str) -> Any:
    """The value's own type comes first, so that an int stays one in "float | int"."""
    errors = []
    for kind in sorted(kinds, key=lambda kind: kind is not type(value)):
        try:
            return convert(kind, value, path)
        except (TypeError, ValueError) as error:
            errors.append(str(error))
    raise TypeError(", and ".join(errors))


def _collection(origin: Any, arguments: tuple[Any, ...], items: list[Any], path: str) -> Any:
    if origin is tuple and arguments and arguments[-1] is not ...:
        kinds = arguments
    else:
        kinds = (arguments[0] if arguments else Any,) * len(items)
    if len(kinds) != len(items):
        raise TypeError(f"{path} must have {len(kinds)} items")
    return _COLLECTIONS[origin](convert(kind, item, f"{path}[]") for kind, item in zip(kinds, items, strict=True))


def _mapping(arguments: tuple[Any, ...], items: dict[str, Any], path: str) -> dict[Any, Any]:
    key_kind, item_kind = arguments or (Any, Any)

    def key_of(text: str) -> Any:
        # json.dumps() writes a key that is an int as a string.
        is_number = key_kind is int and text.removeprefix("-").isdecimal()
        return convert(key_kind, int(text) if is_number else text, f"a key of {path}")

    return {key_of(key): convert(item_kind, item, f"{path}[]") for key, item in items.items()}


@cache
def _fields_of(kind: Any) -> tuple[dict[str, Any], frozenset[str]]:
    """Returns the types of the fields, and the names of those that a payload must have."""
    hints = get_type_hints(kind)
    if is_typeddict(kind):
        return hints, kind.__required_keys__
    fields = [field for field in dataclasses.fields(kind) if field.init]
    required = [field.name for field in fields if field.default is field.default_factory is dataclasses.MISSING]
    return {field.name: hints[field.name] for field in fields}, frozenset(required)


def _record(kind: Any, items: dict[str, Any], path: str) -> Any:
    kinds, required = _fields_of(kind)
    if missing := required - items.keys():
        raise TypeError(f"{path}.{min(missing)} is missing")
    return kind(**{name: convert(kinds[name], items[name], f"{path}.{name}") for name in kinds if name in items})
