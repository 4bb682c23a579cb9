"""Tells from its text what a statement does. It cannot see what a function does."""

import re

_COMMENT_OR_QUOTED = re.compile(
    r"""--[^\n]* | /\*.*?\*/ | \be'(?:[^'\\]|\\.|'')*' | '[^']*' | "[^"]*" | (\$(?:[^\W\d]\w*)?\$).*?\1""",
    re.VERBOSE | re.DOTALL,
)
# With WITH, a command can also follow a parenthesis.
_WRITE = re.compile(
    r"""(?:^|[;()]) \s* (?: (?:insert|merge)\s+into\b | delete\s+from\b | update\s[^;()]*\bset\b )
    | \boutbox\.enqueue\s*\(""",
    re.VERBOSE,
)
_ROW_LOCK = re.compile(r"\bfor\s+(?:(?:no\s+)?key\s+)?(?:update|share)\b")


def shows_write(statement: str) -> bool:
    return bool(_WRITE.search(_code_of(statement)))


def is_locking_read(statement: str) -> bool:
    return bool(_ROW_LOCK.search(_code_of(statement))) and not shows_write(statement)


def _code_of(statement: str) -> str:
    return _COMMENT_OR_QUOTED.sub(" ", statement.lower())
