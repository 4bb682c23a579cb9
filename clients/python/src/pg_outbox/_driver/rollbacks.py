"""Refuses the text ROLLBACK. It would remove the seal, so that what follows it could commit."""

import re
from typing import Any

from .transaction import Guard

_COMMENT_OR_QUOTED = re.compile(
    r"""
    (?P<comment>--[^\n]*|/\*.*?\*/)
    | \be'(?:[^'\\]|\\.|'')*'
    | '[^']*'
    | "[^"]*"
    | (?<![\w$])(?P<tag>\$(?:[a-z_]\w*)?\$).*?(?P=tag)
    """,
    re.VERBOSE | re.DOTALL,
)
_ROLLBACK = re.compile(r"(^|;)\s*(rollback|abort)(\s+(work|transaction))?(\s+and\s+(no\s+)?chain)?\s*(;|$)")


def text_of(query: Any, context: Any) -> str:
    """The query can be one that psycopg composes. `context` is then its connection or cursor."""
    if isinstance(query, bytes):
        return query.decode(errors="replace")
    if hasattr(query, "as_string"):
        return str(query.as_string(context))
    return query if isinstance(query, str) else ""


def refuse_rollback(attempt: Guard, text: str) -> None:
    if _has_rollback(text.lower()):
        attempt.refuse("a handler cannot send ROLLBACK: raise an exception, or use a savepoint")


def _has_rollback(text: str) -> bool:
    if "rollback" not in text and "abort" not in text:
        return False
    words = _COMMENT_OR_QUOTED.sub(lambda found: " " if found["comment"] else "_", text)
    return _ROLLBACK.search(words) is not None
