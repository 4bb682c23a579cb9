"""A driver's connection or cursor, for as long as its attempt's transaction lasts."""

import inspect
from collections.abc import Callable
from functools import lru_cache
from types import FunctionType, MethodType
from typing import Any

from .rollbacks import refuse_rollback, text_of
from .transaction import Guard

# What these methods return can run statements, so it is sealed too.
_MAKERS = frozenset({"cursor", "execute", "prepare"})
# The methods whose names begin like this can write.
_STATEMENTS = ("execute", "fetch", "copy")


def _is_method(target: object, name: str) -> bool:
    """It asks the class, because a method can be written in C, or be replaced by a test's spy."""
    member = getattr(type(target), name, None)
    return callable(member) and not isinstance(member, type)


# Each statement asks this, and inspect takes long to answer.
_is_async_function = lru_cache(maxsize=256)(inspect.iscoroutinefunction)


def _is_async(method: Callable[..., Any]) -> bool:
    if isinstance(method, MethodType) and isinstance(method.__func__, FunctionType):
        return _is_async_function(method.__func__)
    return inspect.iscoroutinefunction(method)


class SealedConnection:
    """Asks the attempt before each call. The connection goes on to serve other messages."""

    __slots__ = ("__dict__", "_attempt", "_target")
    _attempt: Guard
    _target: Any

    def __init__(self, attempt: Guard, target: Any) -> None:
        object.__setattr__(self, "_attempt", attempt)
        object.__setattr__(self, "_target", target)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Other libraries call isinstance()."""
        return type(self._target)

    def __setattr__(self, name: str, value: Any) -> None:
        if _is_method(self._target, name):
            # A test's spy stays on this object, so it ends with the attempt.
            object.__setattr__(self, name, value)
        else:
            self._change_setting(name, value)

    def _change_setting(self, name: str, value: Any) -> None:
        raise AttributeError(f"{name} would outlast the handler: set it in the queue's connect(), or on a cursor")

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        if not _is_method(self._target, name):
            return value
        return self._guard_async(name, value) if _is_async(value) else self._guard(name, value)

    def _guard(self, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            self._admit(name, arguments, options)
            return self._lend_on(name, method(*arguments, **options))

        return call

    def _guard_async(self, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        # The check must wait until the coroutine runs, which can be after the handler's end.
        async def call(*arguments: Any, **options: Any) -> Any:
            self._admit(name, arguments, options)
            try:
                return self._lend_on(name, await method(*arguments, **options))
            except Exception:
                self._attempt.calls.note_failure()
                raise

        return self._attempt.calls.noting(call) if name.startswith(_STATEMENTS) else call

    def _admit(self, name: str, arguments: tuple[Any, ...], options: dict[str, Any]) -> None:
        self._attempt.check()
        if name.startswith(_STATEMENTS) or name in ("prepare", "stream"):
            text = text_of(arguments[0] if arguments else options.get("query"), self._target)
            refuse_rollback(self._attempt, text)
            self._attempt.note_statement(text, self._values_of(arguments, options))
        elif name == "add_listener":
            self._attempt.note_statement("LISTEN channel")
        elif options.get("withhold"):
            self._attempt.note_statement("DECLARE name CURSOR WITH HOLD")

    def _values_of(self, arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
        """psycopg takes a statement's values as one argument, and asyncpg as several."""
        if len(arguments) == 2 and isinstance(arguments[1], list | tuple | dict):
            return arguments[1]
        return options.get("params", arguments[1:])

    def _lend_on(self, name: str, result: Any) -> Any:
        can_run = name in _MAKERS and hasattr(result, "executemany")
        return SealedCursor(self._attempt, result) if can_run else result


class SealedCursor(SealedConnection):
    """Python looks for special methods only in the class."""

    __slots__ = ()

    def _change_setting(self, name: str, value: Any) -> None:
        setattr(self._target, name, value)

    def __enter__(self) -> Any:
        self._target.__enter__()
        return self

    def __exit__(self, *details: object) -> Any:
        return self._target.__exit__(*details)

    async def __aenter__(self) -> Any:
        await self._target.__aenter__()
        return self

    async def __aexit__(self, *details: object) -> Any:
        return await self._target.__aexit__(*details)

    def __iter__(self) -> Any:
        return iter(self._target)

    def __next__(self) -> Any:
        return next(self._target)

    def __aiter__(self) -> Any:
        return aiter(self._target)

    def __anext__(self) -> Any:
        return anext(self._target)


def unwrap(connection: Any, kind: Any) -> Any:
    """Returns the driver's own connection, for one statement. It refuses anything else, such as a pool."""
    if not isinstance(connection, kind):
        raise TypeError(f"expected one {kind.__name__} of the driver, but got {type(connection).__name__}")
    if isinstance(connection, SealedConnection):
        connection._attempt.check()
        return connection._target
    return connection
