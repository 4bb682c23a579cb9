"""Writes a model of pydantic, unless a handler would get other values from it."""

import dataclasses
import json
from collections.abc import Iterator
from typing import Any

from .annotations import is_model

_REMEDY = (
    "Give a secret a field_serializer, a field one alias for both directions, and a value its own class as its type. "
    'If you mean the difference, enqueue model_dump(mode="json", by_alias=True).'
)


def dump(model: Any) -> Any:
    """Returns the model as plain JSON. It raises if its own class reads other values from that."""
    kind = type(model)
    if not hasattr(kind, "model_fields"):
        return model.model_dump(mode="json", by_alias=True)
    # SQLModel dumps only the fields that are loaded, and a commit unloads them all. This call loads them.
    _values_of(model)
    plain = model.model_dump(mode="json", by_alias=True)
    text = json.dumps(plain, allow_nan=False)
    try:
        read = kind.model_validate_json(text) if is_model(kind) else kind.model_validate(json.loads(text))
    except Exception as error:  # A validator can raise anything, for example if it lacks its context.
        raise TypeError(f"{kind.__name__} cannot read its own JSON. {_REMEDY}") from error
    if path := next(_differences(model, read, kind.__name__), None):
        raise TypeError(f"{path} would arrive with another value. {_REMEDY}")
    return plain


def _values_of(record: Any) -> dict[str, Any]:
    if dataclasses.is_dataclass(record):
        return {field.name: getattr(record, field.name) for field in dataclasses.fields(record)}
    extra = getattr(record, "__pydantic_extra__", None) or {}
    return {name: getattr(record, name) for name in type(record).model_fields} | extra


def _differences(sent: Any, read: Any, path: str) -> Iterator[str]:
    """Yields the paths of the values that have changed. A field without a type has its value in JSON's form."""
    from pydantic_core import to_jsonable_python

    if sent == read:
        return
    is_record = hasattr(type(sent), "model_fields") or dataclasses.is_dataclass(sent)
    if hasattr(sent, "get_secret_value") or (isinstance(sent, set | frozenset) and isinstance(read, set | frozenset)):
        yield path
    elif isinstance(read, dict) and hasattr(sent, "model_dump"):
        if dump(sent) != read:
            yield path
    elif is_record and isinstance(sent, type(read)):
        values = _values_of(read)
        for name, value in _values_of(sent).items():
            yield from _differences(value, values.get(name, ...), f"{path}.{name}")
    elif is_record and isinstance(read, dict):
        yield from _differences(_values_of(sent), read, path)
    elif isinstance(sent, dict) and isinstance(read, dict) and len(sent) == len(read):
        for value, other in zip(sent.values(), read.values(), strict=True):
            yield from _differences(value, other, f"{path}[]")
    elif isinstance(sent, list | tuple | set | frozenset) and isinstance(read, list | tuple) and len(sent) == len(read):
        for value, other in zip(sent, read, strict=True):
            yield from _differences(value, other, f"{path}[]")
    # A model need not have validated what it holds, so it can have 0.1 for a Decimal.
    elif is_record or (str(sent) != str(read) and to_jsonable_python(sent, serialize_unknown=True) != read):
        yield path
