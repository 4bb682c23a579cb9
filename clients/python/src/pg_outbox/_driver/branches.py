"""Notices the threads and tasks that a handler has left running with its connection."""

import asyncio
import threading
from typing import Any

_Runner = threading.Thread | asyncio.Task[Any]


class Branches:
    """A branch that has passed the seal can send its statement much later, so its connection must not be reused."""

    def __init__(self, *, is_async: bool) -> None:
        self._is_async = is_async
        self._callers: set[_Runner] = set()

    def note_caller(self) -> None:
        self._callers.add(self._current())

    def have_ended(self) -> bool:
        """Call it in the attempt's own thread or task, when the seal lets nothing pass any more."""
        return all(map(_has_ended, self._callers - {self._current()}))

    def _current(self) -> _Runner:
        return current_runner() if self._is_async else threading.current_thread()


def _has_ended(runner: _Runner) -> bool:
    return not runner.is_alive() if isinstance(runner, threading.Thread) else runner.done()


def current_runner() -> _Runner:
    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:
        return threading.current_thread()
