"""Checks parsed JSON against an annotation, and builds the value that it names.

Unknown fields are ignored, so that a producer can add one. An error names the field, but never its value.
"""

import math
from collections import abc
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import cache
from types import NoneType
from typing import Any, Literal, get_args, get_origin
from uuid import UUID

from .annotations import adapter_of, bare, fields_of, is_choice_of_models, is_model, is_record, is_union, late_fields_of
from .model_json import json_for
from .numbers import fits_float, parse_decimals, with_floats
from .writing import write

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
_MAPPINGS = (dict, abc.Mapping)
_ROOT = "payload"


def convert(kind: Any, value: Any) -> Any:
    """The value must have been parsed with parse_float=Decimal, so that a Decimal keeps all its digits."""
    return _Conversion().convert(kind, value, _ROOT)


def check_fit(model: Any, value: Any) -> None:
    """A model whose fields all have defaults accepts any object, even if it finds none of them there."""
    if not getattr(model, "model_fields_set", True) and type(model).model_fields and value and isinstance(value, dict):
        raise _no_field(type(model))


def unreadable_parts(kind: Any, path: str = _ROOT, above: tuple[Any, ...] = ()) -> abc.Iterator[str]:
    """Yields a sentence for each part of the annotation that convert() fails for, whatever its value is."""
    kind = bare(kind)
    if kind in above or kind is ... or get_origin(kind) is Literal or is_choice_of_models(kind):
        return
    if not _is_readable(kind):
        yield str(_mismatch(kind, path))
    elif is_record(kind):
        if _has_aliases(kind):
            yield str(_aliased(kind, path))
        kinds, _ = fields_of(kind)
        for name, field in kinds.items():
            yield from unreadable_parts(field, f"{path}.{name}", (*above, kind))
    else:
        for argument in get_args(kind):
            yield from unreadable_parts(argument, path if is_union(kind) else f"{path}[]", (*above, kind))


class _Conversion:
    def __init__(self) -> None:
        self.matches = 0
        """The number of records and models that it has built, and of the fields that it has found for them."""
        self.misfits = 0
        """The number of fields that it has not found, and of values that would have been written in another way."""

    def convert(self, kind: Any, value: Any, path: str) -> Any:
        kind = bare(kind)
        # Most values belong to these classes, so they are spared the look at an origin.
        if isinstance(kind, type):
            if kind in _SCALARS:
                return self._scalar(kind, value, path)
            if isinstance(value, dict) and is_record(kind):
                return self._record(kind, value, path)

        origin, arguments = get_origin(kind) or kind, get_args(kind)
        if kind in (Any, object):
            return with_floats(value)
        if origin is Literal and value in arguments:
            return value
        if origin in _COLLECTIONS and isinstance(value, list):
            return self._collection(origin, arguments, value, path)
        if origin in _MAPPINGS and isinstance(value, dict):
            return self._mapping(arguments, value, path)
        if is_choice_of_models(kind):
            return self._counted(_choose_model(kind, json_for(kind, value), path), value, path)
        if is_union(kind):
            return self._one_of(arguments, value, path)
        if is_model(kind):
            return self._counted(kind.model_validate_json(json_for(kind, value)), value, path)
        if hasattr(kind, "model_validate"):
            return self._counted(kind.model_validate(with_floats(value)), value, path)
        if _is_enum(kind):
            with suppress(ValueError):
                return kind(with_floats(value))
        raise _mismatch(kind, path)

    def _one_of(self, kinds: tuple[Any, ...], value: Any, path: str) -> Any:
        """The first kind that fits exactly wins. Among records, it is the one that finds the most fields.

        A scalar's own type comes first, so that an int stays one in "float | int".
        """
        fits: list[tuple[_Conversion, Any, Any]] = []
        errors = []
        own = float if isinstance(value, Decimal) and fits_float(value) else type(value)
        for kind in sorted(map(bare, kinds), key=lambda kind: kind is not own or own not in _SCALARS):
            trial = _Conversion()
            try:
                result = trial.convert(kind, value, path)
            except Exception as error:
                # A class's own check can raise anything. That must not fail a value that fits an earlier kind.
                if not (fits or isinstance(error, TypeError | ValueError)):
                    raise
                errors.append(str(error))
                continue
            if not (fits or trial.matches or trial.misfits):
                return result
            fits.append((trial, kind, result))
        if not fits:
            raise TypeError(", and ".join(errors))
        trial, kind, result = max(fits, key=lambda fit: (fit[0].matches, -fit[0].misfits))
        for _, other, rival in fits:
            if other is not kind and _are_twins(kind, other) and rival != result:
                raise _ambiguous(kind, other, path)
        self.matches += trial.matches
        self.misfits += trial.misfits
        return result

    def _scalar(self, kind: Any, value: Any, path: str) -> Any:
        sources, make = _SCALARS[kind]
        if type(value) is kind and kind is not float:
            return value
        if type(value) in sources:
            with suppress(ValueError, ArithmeticError):
                result = make(value)
                if kind is float:
                    self.misfits += isinstance(value, int) or not fits_float(value)
                elif isinstance(result, date | time):
                    self.misfits += result.isoformat() != value
                if kind is not float or math.isfinite(result):
                    return result
        raise _mismatch(kind, path)

    def _collection(self, origin: Any, arguments: tuple[Any, ...], items: list[Any], path: str) -> Any:
        if origin is tuple and arguments and arguments[-1] is not ...:
            kinds = arguments
        else:
            kinds = (arguments[0] if arguments else Any,) * len(items)
        if len(kinds) != len(items):
            raise TypeError(f"{path} must have {len(kinds)} items")
        pairs = zip(kinds, items, strict=True)
        return _COLLECTIONS[origin](self.convert(kind, item, f"{path}[]") for kind, item in pairs)

    def _mapping(self, arguments: tuple[Any, ...], items: dict[str, Any], path: str) -> dict[Any, Any]:
        key_kind, item_kind = map(bare, arguments or (Any, Any))

        def key_of(text: str) -> Any:
            # json.dumps() writes a key that is an int as a string.
            is_number = key_kind is int and text.removeprefix("-").isdecimal()
            return self.convert(key_kind, int(text) if is_number else text, f"a key of {path}")

        return {key_of(key): self.convert(item_kind, item, f"{path}[]") for key, item in items.items()}

    def _record(self, kind: Any, items: dict[str, Any], path: str) -> Any:
        kinds, required = fields_of(kind)
        if not required <= items.keys():
            raise TypeError(f"{path}.{min(required - items.keys())} is missing")
        if _has_aliases(kind):
            raise _aliased(kind, path)
        fields = {name: self.convert(kinds[name], items[name], f"{path}.{name}") for name in kinds if name in items}
        late = late_fields_of(kind)
        if path == _ROOT and items and kinds and not fields and late.keys().isdisjoint(items):
            raise _no_field(kind)
        self.matches += 1 + len(fields)
        self.misfits += len(kinds) - len(fields)
        record = kind(**fields)
        for name in late:
            if name in items and not _has_computed(record, name, items[name]):
                object.__setattr__(record, name, self.convert(late[name], items[name], f"{path}.{name}"))
        return record

    def _counted(self, model: Any, value: Any, path: str) -> Any:
        if path == _ROOT:
            check_fit(model, value)
        found = getattr(model, "model_fields_set", ())
        self.matches += 1 + len(found)
        self.misfits += sum(name not in found for name in getattr(type(model), "model_fields", ()))
        return model


def _choose_model(union: Any, text: str, path: str) -> Any:
    """Without a discriminator, pydantic takes the first of the models that find equally many fields."""
    chosen = adapter_of(union).validate_json(text)
    for member in map(bare, get_args(union) if is_union(union) else ()):
        types, chosen_types = _types_of(member), _types_of(type(chosen))
        if member is type(chosen) or types is None or chosen_types is None:
            continue
        if chosen.model_fields_set <= types.keys() and types.items() <= chosen_types.items():
            with suppress(ValueError):
                closer = member.model_validate_json(text)
                if types == chosen_types:
                    raise _ambiguous(type(chosen), member, path)
                chosen = closer
    return chosen


def _types_of(kind: Any) -> dict[str, Any] | None:
    """Returns the types of the fields of a record or a model, and otherwise None."""
    if is_record(kind):
        return fields_of(kind)[0]
    fields = getattr(kind, "model_fields", None)
    return None if fields is None else {name: field.annotation for name, field in fields.items()}


def _are_twins(kind: Any, other: Any) -> bool:
    types = _types_of(kind)
    return types is not None and types == _types_of(other)


def _has_computed(record: Any, name: str, value: Any) -> bool:
    """Returns whether the field already has the enqueued value. It may then have a type that JSON does not tell."""
    try:
        return bool(parse_decimals(write(getattr(record, name))) == value)
    except (AttributeError, TypeError, ValueError):
        return False


@cache
def _has_aliases(record: Any) -> bool:
    """A dataclass of pydantic is written with its names, but would ignore those."""
    return any(field.validation_alias for field in getattr(record, "__pydantic_fields__", {}).values())


def _aliased(record: Any, path: str) -> TypeError:
    return TypeError(f"{path} has the dataclass {record.__name__}, whose aliases need a BaseModel of pydantic")


def _ambiguous(first: Any, second: Any, path: str) -> TypeError:
    remedy = "give each a Literal field with a value of its own, or a handler of its own"
    return TypeError(f"{path} fits both {first.__name__} and {second.__name__}: {remedy}")


def _no_field(kind: Any) -> TypeError:
    remedy = f"Check their names. To accept such a payload, write Event[{kind.__name__} | dict]."
    return TypeError(f"the payload has none of the fields of {kind.__name__}. {remedy}")


def _is_enum(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, Enum)


def _is_readable(kind: Any) -> bool:
    """It looks only at the outermost type."""
    if (get_origin(kind) or kind) in (*_SCALARS, *_COLLECTIONS, *_MAPPINGS, Any, object, Literal):
        return True
    return is_union(kind) or is_record(kind) or _is_enum(kind) or hasattr(kind, "model_validate")


def _mismatch(kind: Any, path: str) -> TypeError:
    name = kind.__name__ if isinstance(kind, type) else kind
    if _is_readable(kind):
        return TypeError(f"{path} is not a valid {name}")
    return TypeError(f"{path} has the type {name}, which only a pydantic model can read")
