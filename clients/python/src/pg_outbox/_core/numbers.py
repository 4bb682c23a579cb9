"""Reads JSON without rounding its numbers."""

import json
from decimal import Decimal
from typing import Any


def fits_float(number: Decimal | int) -> bool:
    """Returns whether the nearest float is printed as the same number."""
    return Decimal(repr(float(number))) == number


# json.loads() would build a decoder for each call with this option.
parse_decimals = json.JSONDecoder(parse_float=Decimal).decode
"""Reads each fraction as a Decimal."""


def with_floats(value: Any) -> Any:
    """Turns a result of parse_decimals() into that of json.loads()."""
    if isinstance(value, list):
        return [with_floats(item) for item in value]
    if isinstance(value, dict):
        return {key: with_floats(item) for key, item in value.items()}
    return float(value) if isinstance(value, Decimal) else value


def to_json(value: Any) -> str:
    """Writes parsed JSON again. A number that a float would round becomes a string."""
    return json.dumps(value, default=lambda number: float(number) if fits_float(number) else f"{number:f}")
