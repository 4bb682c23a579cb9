"""Writes parsed JSON again for pydantic, whose parser rounds each fraction to a float."""

import json
from decimal import Decimal
from typing import Any, get_args

from .annotations import bare, fields_of, is_record
from .numbers import fits_float


def json_for(kind: Any, value: Any) -> str:
    """A fraction that a float would round becomes a string, but only where the annotation has a Decimal."""
    if _has_long_fraction(value):
        value = _prepared(value, _types_in([kind]))
    return json.dumps(value, default=float)


def _has_long_fraction(value: Any) -> bool:
    if isinstance(value, list | dict):
        return any(map(_has_long_fraction, value.values() if isinstance(value, dict) else value))
    return isinstance(value, Decimal) and not fits_float(value)


def _prepared(value: Any, types: list[Any]) -> Any:
    if isinstance(value, list):
        return [_prepared(item, types) for item in value]
    if isinstance(value, dict):
        fields = [field for each in types for field in _fields_of(each)]
        return {key: _prepared(item, _types_at(key, types, fields)) for key, item in value.items()}
    return f"{value:f}" if Decimal in types and _has_long_fraction(value) else value


def _types_at(key: str, types: list[Any], fields: list[tuple[list[Any], Any]]) -> list[Any]:
    """A key that names no field is one of a dict, or reaches some field through a validator or a path."""
    named = [kind for names, kind in fields if key in names]
    return _types_in(named or [*types, *(kind for _, kind in fields)])


def _fields_of(kind: Any) -> list[tuple[list[Any], Any]]:
    """Returns the names and the annotation of each field."""
    if is_record(kind):
        return [([name], field) for name, field in fields_of(kind)[0].items()]
    fields = getattr(kind, "model_fields", {})
    return [([name, field.validation_alias], field.annotation) for name, field in fields.items()]


def _types_in(kinds: list[Any]) -> list[Any]:
    """Returns the annotations with all their arguments. It does not look at the fields of a class, but at a root."""
    found: list[Any] = []
    waiting = list(kinds)
    while waiting:
        if (kind := bare(waiting.pop())) not in found:
            found.append(kind)
            waiting.extend(get_args(kind))
            if getattr(kind, "__pydantic_root_model__", False):
                waiting.append(kind.model_fields["root"].annotation)
    return found
