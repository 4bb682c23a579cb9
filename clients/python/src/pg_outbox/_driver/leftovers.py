"""Knows the statements whose effect outlasts their transaction. A worker replaces the connection after one of those.

A reset cannot take the place of that. PostgreSQL does not list custom settings, so those that the application has set
on connecting would be lost, and a client that remembers its SET would not repeat it.
"""

import asyncio
import math
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .._core import sql
from .driver import Rows

_SPACE = r"(?:\s|--[^\n]*|/\*.*?\*/)"
# A command can also begin in a function, in a DO block, or in the string of an EXECUTE.
_START = r"(?:^|;|\$\w*\$|\b(?:begin|atomic|then|else|loop)\b|\b(?:do|execute)\s+(?:format\s*\(\s*)?e?')"
_TEMPORARY = r"(?:(?:global|local)\s+)?temp(?:orary)?\s"
_LASTING = re.compile(
    rf"""
    {_START} {_SPACE}*+ (?:
        set\b (?!{_SPACE}*+ (?:local|transaction|constraints)\s)
        | (?:reset|discard|listen|prepare|load)\s
        | declare\s [^;]*? \bwith\s+hold\b)
    | \b(?:create(?:\s+or\s+replace)?|into) \s+ (?:{_TEMPORARY} | (?:\w+\s+)? pg_temp\.) (?![^;]*\bon\s+commit\s+drop\b)
    | \bpg_(?:try_)?advisory_lock
    """,
    re.VERBOSE | re.DOTALL,
)
# Most statements have none of these, and are spared the slower search.
_HINT = re.compile("set|discard|listen|prepare|load|hold|temp|advisory")
# The most common hint is a false one. The line must not end here, because it could be a comment before a SET.
_UPDATE = re.compile(r'update +[\w."]+ +set ')
_SET_CONFIG = re.compile(r'\bset_config"?\s*\(')
_PARENTHESIS = re.compile(r"'[^']*'|[()]")
_LAST_ARGUMENT = re.compile(
    r""",\s* (?:is_local\s*(?:=>|:=)\s*)?
    (?: (?P<true>true|'t'|'true'|'on') | %\((?P<name>\w+)\)s | \$(?P<number>\d+) | %s )
    (?:::bool(?:ean)?)? \s*$""",
    re.VERBOSE,
)
_WORD = re.compile(r"\w+")
# The functions are read again after so many seconds, because a migration can change them.
_READ_AFTER = 60
# One statement reads so many functions.
_PAGE = 500


class Leftovers:
    """A worker's threads share it."""

    def __init__(self) -> None:
        self._names: frozenset[str] = frozenset()
        """The functions that have such a statement or call one that does, and the tables whose triggers do."""
        self._harmless: set[int] = set()
        """The hashes of the sources that have no such statement, so that the next reading need not search them."""
        self._read_at = -math.inf

    @property
    def is_outdated(self) -> bool:
        return time.monotonic() - self._read_at > _READ_AFTER

    def expire(self) -> None:
        """Call it when the database has failed, because another may take its place."""
        self._read_at = -math.inf

    async def read(self, fetch: Callable[[sql.Statement], Awaitable[Rows]]) -> None:
        """It reads in pages, so no statement's deadline limits the number of functions."""
        sources = list(await fetch(sql.TRIGGERS))
        last_oid = "0"
        while page := await fetch(sql.function_sources(last_oid, _PAGE)):
            sources.extend((name, source) for _, name, source in page)
            last_oid = max((oid for oid, *_ in page), key=int)
        # The application can keep the loop's default executor busy.
        executor = ThreadPoolExecutor(1)
        learned = executor.submit(self.learn, sources)
        executor.shutdown(wait=False)
        await asyncio.wrap_future(learned)

    def learn(self, sources: Iterable[Sequence[str]]) -> None:
        """Each row has a name, and code that the name can run."""
        texts = [(name.lower(), source.lower()) for name, source in sources]
        self._harmless = {hash(text) for _, text in texts if hash(text) in self._harmless or not _lasts(text, None)}
        names = found = {name for name, text in texts if hash(text) not in self._harmless}
        words = [(name, set(_WORD.findall(text))) for name, text in texts] if found else []
        while found:
            found = {name for name, used in words if not found.isdisjoint(used)} - names
            names = names | found
        self._names = frozenset(names)
        self._read_at = time.monotonic()

    def can_come_from(self, statement: str, values: Any = None) -> bool:
        """In doubt it returns true, which only costs a connection."""
        text = statement.lower()
        return _lasts(text, values) or bool(self._names and not self._names.isdisjoint(_WORD.findall(text)))


def _lasts(text: str, values: Any) -> bool:
    if not _HINT.search(_UPDATE.sub(" ", text)):
        return False
    return bool(_LASTING.search(text)) or not all(_is_local(call, values) for call in _SET_CONFIG.finditer(text))


def _is_local(call: re.Match[str], values: Any) -> bool:
    """Returns whether the last argument of this set_config() is known to be true."""
    text = call.string
    last = _LAST_ARGUMENT.search(text, call.end(), _end_of_arguments(call))
    if last is None or last["true"]:
        return last is not None
    if isinstance(values, Mapping):
        return {str(name).lower(): value for name, value in values.items()}.get(last["name"]) is True
    place = int(last["number"]) - 1 if last["number"] else text[: last.start()].replace("%%", "").count("%s")
    return isinstance(values, Sequence) and place < len(values) and values[place] is True


def _end_of_arguments(call: re.Match[str]) -> int:
    depth = 1
    for token in _PARENTHESIS.finditer(call.string, call.end()):
        depth += {"(": 1, ")": -1}.get(token[0], 0)
        if depth == 0:
            return token.start()
    return call.end()
