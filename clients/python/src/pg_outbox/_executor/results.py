"""Finds work that a handler has returned instead of doing it."""

import asyncio
import inspect
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial

_NEVER_DONE = (
    "the handler has returned a coroutine, a generator, a function or a statement, whose work was never done: "
    "run it before the handler returns"
)


def refuse_lazy_work(result: object, is_lazy_write: Callable[[object], bool]) -> None:
    """Looks at the result and at the items of a list. `is_lazy_write` knows the statements of the handler's client."""
    items = result if isinstance(result, list | tuple) else [result]
    if inspect.isawaitable(result) or any(_is_unfinished(item) or is_lazy_write(item) for item in items):
        raise TypeError(_NEVER_DONE)


def _is_unfinished(value: object) -> bool:
    if inspect.iscoroutine(value):
        return inspect.getcoroutinestate(value) != inspect.CORO_CLOSED
    if isinstance(value, asyncio.Future | Future):
        return not value.done()
    if inspect.isroutine(value) or isinstance(value, partial | map | filter):
        return True
    return inspect.isgenerator(value) or inspect.isasyncgen(value)
