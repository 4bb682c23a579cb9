"""Checks parsed JSON against an annotation, and builds the value that it names.

Unknown fields are ignored, so that a producer can add one. An error names the field, but never its value.
"""

from collections import abc
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from types import NoneType
from typing import Any, Literal, get_args, get_origin
from uuid import UUID

from .annotations import adapter_of, bare, fields_of, is_choice_of_models, is_record, is_union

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


def convert(kind: Any, value: Any) -> Any:
    """The value must have been parsed with parse_float=Decimal, so that a Decimal keeps all its digits."""
    return _Conversion().convert(kind, value, "payload")


def unreadable_parts(kind: Any, path: str = "payload", above: tuple[Any, ...] = ()) -> abc.Iterator[str]:
    """Yields a sentence for each part of the annotation that convert() fails for, whatever its value is."""
    kind = bare(kind)
    if kind in above or kind is ... or get_origin(kind) is Literal or is_choice_of_models(kind):
        return
    if not _is_readable(kind):
        yield str(_mismatch(kind, path))
    elif is_record(kind):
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

    def convert(self, kind: Any, value: Any, path: str) -> Any:
        kind = bare(kind)
        # Most values belong to these classes, so they are spared the look at an origin.
        if isinstance(kind, type):
            if kind in _SCALARS:
                return _scalar(kind, value, path)
            if isinstance(value, dict) and is_record(kind):
                return self._record(kind, value, path)

        origin, arguments = get_origin(kind) or kind, get_args(kind)
        if kind in (Any, object):
            return _with_floats(value)
        if origin is Literal and value in arguments:
            return value
        if origin in _COLLECTIONS and isinstance(value, list):
            return self._collection(origin, arguments, value, path)
        if origin in _MAPPINGS and isinstance(value, dict):
            return self._mapping(arguments, value, path)
        if is_choice_of_models(kind):
            return self._counted(adapter_of(kind).validate_python(value))
        if is_union(kind):
            return self._one_of(arguments, value, path)
        if hasattr(kind, "model_validate"):
            return self._counted(kind.model_validate(value))
        if _is_enum(kind):
            with suppress(ValueError):
                return kind(_with_floats(value))
        raise _mismatch(kind, path)

    def _one_of(self, kinds: tuple[Any, ...], value: Any, path: str) -> Any:
        """The first kind that fits wins. If it has records, a later kind wins that finds more of the fields.

        The value's own type comes first, so that an int stays one in "float | int".
        """
        fits: list[tuple[int, Any]] = []
        errors = []
        for kind in sorted(kinds, key=lambda kind: bare(kind) is not type(value)):
            trial = _Conversion()
            try:
                result = trial.convert(kind, value, path)
            except Exception as error:
                # A class's own check can raise anything. That must not fail a value that fits an earlier kind.
                if not (fits or isinstance(error, TypeError | ValueError)):
                    raise
                errors.append(str(error))
                continue
            if not fits and not trial.matches:
                return result
            fits.append((trial.matches, result))
        if not fits:
            raise TypeError(", and ".join(errors))
        matches, result = max(fits, key=lambda fit: fit[0])
        self.matches += matches
        return result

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
        if missing := required - items.keys():
            raise TypeError(f"{path}.{min(missing)} is missing")
        fields = {name: self.convert(kinds[name], items[name], f"{path}.{name}") for name in kinds if name in items}
        self.matches += 1 + len(fields)
        return kind(**fields)

    def _counted(self, model: Any) -> Any:
        self.matches += 1 + len(getattr(model, "model_fields_set", ()))
        return model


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
