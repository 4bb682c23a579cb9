"""Lets an attempt notice a call of the library that its handler has forgotten to await."""

import asyncio
import inspect
import sys
from collections.abc import Callable
from functools import wraps
from typing import ParamSpec, TypeVar

from .._core.scope import is_outside
from .._core.steps import Steps
from .attempt import current_attempt

P = ParamSpec("P")
T = TypeVar("T")


def must_be_awaited(function: Callable[P, Steps[T]]) -> Callable[P, Steps[T]]:
    """The result is a plain function, because an async one runs no code at its call. Mocks still take it for async."""

    @wraps(function)
    def call(*arguments: P.args, **options: P.kwargs) -> Steps[T]:
        attempt = current_attempt.get()
        noted = attempt.calls.noting(function) if attempt and not is_outside.get() else function
        return noted(*arguments, **options)

    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        vars(call)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return call
