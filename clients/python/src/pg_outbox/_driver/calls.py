"""Notices an async statement that a handler has forgotten to await. The server never learns of it."""

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any


class Calls:
    """The async calls of an attempt on its sealed connection and cursors."""

    def __init__(self) -> None:
        self._coroutines: list[Coroutine[Any, Any, Any]] = []
        self._failed_in: list[asyncio.Task[Any]] = []

    def noting(self, function: Callable[..., Coroutine[Any, Any, Any]]) -> Callable[..., Coroutine[Any, Any, Any]]:
        """Returns the same function, each of whose calls check() will know."""
        call = _NotedCall(function)
        call.coroutines = self._coroutines
        return call

    def note_failure(self) -> None:
        if task := asyncio.current_task():
            self._failed_in.append(task)

    def check(self) -> None:
        """Call it when the handler has returned. It raises unless each statement has run, or its error was seen."""
        for task in self._failed_in:
            # Only this private flag tells whether anyone has read a task's exception.
            if task.done() and getattr(task, "_log_traceback", False):
                task.result()
        for coroutine in self._coroutines:
            if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                raise TypeError("the handler has not awaited a statement, whose work was never done")


class _NotedCall(partial[Coroutine[Any, Any, Any]]):
    """Notes each coroutine that it makes. Being a partial, it still passes inspect.iscoroutinefunction()."""

    coroutines: list[Coroutine[Any, Any, Any]]

    def __call__(self, /, *arguments: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        coroutine = super().__call__(*arguments, **options)
        self.coroutines.append(coroutine)
        return coroutine
