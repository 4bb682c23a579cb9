"""Watches the statements of all engines, so that a handler can only read on a second connection."""

from collections.abc import Callable
from functools import partial
from typing import Any

from sqlalchemy import Engine, event

from ..._core.sql import is_write
from ..._executor.attempt import current_attempt
from ..second_connection import attempt_forbidding, refusal, run_read_only
from .binds import commits_itself

OWN_SESSION = "use the handler's session and the queue's engine, or write and flush in pg_outbox.outside()"


def _listen(name: str) -> None:
    """`name` is that of a dialect's method, and of the event whose listeners can take its place."""

    def only_read(cursor: object, sql: str, *arguments: Any) -> bool:
        """Returns whether it has run the statement."""
        context = arguments[-1]
        if context is None or current_attempt.get() is None:
            return False
        connection, dialect = context.root_connection, context.dialect
        attempt = attempt_forbidding(connection.connection.driver_connection)
        if attempt is None:
            return False
        if is_write(sql):
            attempt.refuse(refusal(OWN_SESSION))
        if dialect.name != "postgresql":
            return False
        run = partial(_run_after, only_read, dialect, name, cursor, sql, *arguments)
        run_read_only(
            attempt, connection.connection, sql, run, commits_itself=commits_itself(connection), advice=OWN_SESSION
        )
        return True

    event.listen(Engine, name, only_read)


def _run_after(own: Callable[..., bool], dialect: Any, name: str, *arguments: object) -> None:
    """Does what SQLAlchemy would do after this listener: it asks the later ones, and then the dialect."""
    listeners = list(getattr(dialect.dispatch, name))
    if not any(listener(*arguments) for listener in listeners[listeners.index(own) + 1 :]):
        getattr(dialect, name)(*arguments)


_listen("do_execute")
_listen("do_executemany")
_listen("do_execute_no_params")
