"""Writes a payload as JSON."""

import dataclasses
import json
import re
from datetime import date, time
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from . import models

# json.dumps() makes such a string of a key that is a number, a bool or None.
_CONVERTED_KEY = re.compile(r'"(-?[0-9][0-9.e+-]*|true|false|null)": ')


def write(payload: object) -> str:
    text = json.dumps(payload, default=_plain, allow_nan=False)
    if _CONVERTED_KEY.search(text):
        json.loads(text, object_pairs_hook=_refuse_equal_keys)
    return text


def _refuse_equal_keys(pairs: list[tuple[str, object]]) -> None:
    if len(dict(pairs)) < len(pairs):
        raise TypeError('a dict of the payload has keys that are equal in JSON, such as 1 and "1": use only strings')


def _plain(value: Any) -> Any:
    """A Decimal becomes a string, because most readers of JSON round a number."""
    if hasattr(value, "model_dump"):
        return models.dump(value)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, Decimal | UUID):
        return str(value)
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, set | frozenset):
        return list(value)
    raise TypeError(f"a payload cannot contain a {type(value).__name__}")
