"""Records the names in the statements that an application runs on connecting.

PostgreSQL cannot list a session's custom settings, such as app.region, but it tells the value for a name. No driver has
a hook for the statements of a connection that another function opens, so this watches the calls as a profiler does.
"""

import re
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType
from typing import Any

_NAME = re.compile(r"[^\W\d][\w$]*(?:\.[^\W\d][\w$]*)*")
_DRIVERS = ("psycopg", "asyncpg")
_STATEMENTS = ("execute", "fetch", "prepare")

_names: ContextVar[set[str] | None] = ContextVar("outbox_setup_names", default=None)


class _Watch(threading.local):
    """The tasks of an event loop can connect at the same time."""

    users = 0
    profiler: Any = None

    def begin(self) -> None:
        self.users += 1
        if self.users == 1:
            self.profiler = sys.getprofile()
            sys.setprofile(_note_call)

    def end(self) -> None:
        self.users -= 1
        if self.users == 0:
            sys.setprofile(self.profiler if callable(self.profiler) else None)


_watch = _Watch()


@contextmanager
def recording_names() -> Iterator[set[str]]:
    """Gives the set that it fills with the names in the block's statements and parameters."""
    names: set[str] = set()
    token = _names.set(names)
    _watch.begin()
    try:
        yield names
    finally:
        _watch.end()
        _names.reset(token)


def _note_call(frame: FrameType, event: str, function: Any) -> None:
    if event == "call" and frame.f_code.co_name.startswith(_STATEMENTS):
        if frame.f_globals.get("__name__", "").startswith(_DRIVERS):
            _note([value for name, value in frame.f_locals.items() if name != "self"])
    elif event == "c_return" and function.__name__ == "execute":
        # A cursor of psycopg2 is written in C, and keeps its last statement.
        _note(getattr(getattr(function, "__self__", None), "query", None))


def _note(value: object) -> None:
    if (names := _names.get()) is not None:
        # repr() also shows the parts of a composed statement. It writes a line break as two characters.
        text = re.sub(r"\\[nrt]", " ", repr(value)).replace('"', "")
        names.update(_NAME.findall(text.lower()))
