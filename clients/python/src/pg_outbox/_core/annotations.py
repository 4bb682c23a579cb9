"""What the annotation of a payload means, whatever the payload is."""

import dataclasses
import typing
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, NotRequired, Required, Union, get_args, get_origin, get_type_hints

_BARE = (type, UnionType)
# ReadOnly needs Python 3.13.
_QUALIFIERS = (Required, NotRequired, getattr(typing, "ReadOnly", Required))


def bare(kind: Any) -> Any:
    """Returns the type behind aliases, qualifiers and metadata. Metadata for pydantic's choice of a model stays."""
    if isinstance(kind, _BARE):
        return kind
    origin = get_origin(kind)
    if origin in _QUALIFIERS or (origin is Annotated and not is_choice_of_models(kind)):
        return bare(get_args(kind)[0])
    if isinstance(origin, type):
        return kind
    # A NewType has the first, and an alias of the statement "type" the second.
    if meant := getattr(kind, "__supertype__", None) or getattr(kind, "__value__", None):
        return bare(meant)
    return kind


def is_union(kind: Any) -> bool:
    return get_origin(kind) in (Union, UnionType)


def is_record(kind: Any) -> bool:
    """It is true for a dataclass and a TypedDict, also that of typing_extensions."""
    return isinstance(kind, type) and (hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__required_keys__"))


def is_model(kind: Any) -> bool:
    """It is false for a table of SQLModel, which only its own model_validate() validates."""
    return hasattr(kind, "model_validate_json") and not hasattr(kind, "__table__")


def is_choice_of_models(kind: Any) -> bool:
    """Returns whether it is a union of pydantic's models, with or without None and a discriminator."""
    union = get_args(kind)[0] if get_origin(kind) is Annotated else kind
    members = [member for member in get_args(union) if member is not NoneType]
    if len(members) < 2 or not is_union(union):
        return False
    return all(is_model(member) or is_choice_of_models(member) for member in map(bare, members))


# The key is an id, because metadata need not be hashable, and unions that differ in their order are equal.
_adapters: dict[int, tuple[Any, Any]] = {}


def adapter_of(kind: Any) -> Any:
    """Returns pydantic's TypeAdapter. Call it only for a kind with models, which shows that pydantic is installed."""
    if id(kind) not in _adapters:
        from pydantic import TypeAdapter

        _adapters[id(kind)] = kind, TypeAdapter(kind)
    return _adapters[id(kind)][1]


@cache
def fields_of(record: Any) -> tuple[dict[str, Any], frozenset[str]]:
    """Returns the types of the fields, and the names of those that a payload must have."""
    hints = get_type_hints(record, include_extras=True)
    if dataclasses.is_dataclass(record):
        fields = [field for field in dataclasses.fields(record) if field.init]
        hints = {field.name: hints[field.name] for field in fields}
        required = [field.name for field in fields if field.default is field.default_factory is dataclasses.MISSING]
    else:
        required = [name for name, hint in hints.items() if _is_required(hint, name in record.__required_keys__)]
    return {name: bare(hint) for name, hint in hints.items()}, frozenset(required)


@cache
def late_fields_of(record: Any) -> dict[str, Any]:
    """Returns the types of a dataclass's fields that are no arguments of its constructor."""
    if not dataclasses.is_dataclass(record):
        return {}
    hints = get_type_hints(record, include_extras=True)
    return {field.name: hints[field.name] for field in dataclasses.fields(record) if not field.init}


def _is_required(hint: Any, by_default: bool) -> bool:
    """Postponed annotations hide Required and NotRequired from a TypedDict's __required_keys__."""
    origin = get_origin(hint)
    if origin in (Required, NotRequired):
        return origin is Required
    return _is_required(get_args(hint)[0], by_default) if origin in (Annotated, *_QUALIFIERS) else by_default
