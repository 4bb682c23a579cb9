"""Lets a handler only read on any connection but its own, because each retry would repeat a write there.

Inside outside(), it is the other way round, because a failure would undo a write on the handler's own connection.
"""

import re
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, NamedTuple, TypeVar

from .._core.errors import sqlstate_of
from .._core.scope import UNDONE_WRITE, is_outside, means_outside
from .._driver.writes import is_locking_read
from .._executor.attempt import Attempt, Stage, current_attempt

T = TypeVar("T")

OWN_HANDLE = "pass the handler's connection, or enqueue inside pg_outbox.outside()"

# The server refuses a write with the first of these, and a command such as VACUUM with the second.
_REFUSED_AS_WRITE = ("25006", "25001")
# These commands write no row, and would mean something else inside a savepoint of the library.
_CONTROL = re.compile(r"\s*(ABORT|BEGIN|COMMIT|END|RELEASE|ROLLBACK|SAVEPOINT|SET|START)\b[^;]*;?\s*", re.IGNORECASE)


class _ReadOnly(NamedTuple):
    begin: list[str]
    end: list[str]
    undo: list[str]


_IN_TRANSACTION = _ReadOnly(["BEGIN READ ONLY"], ["COMMIT"], ["ROLLBACK"])
# The end of a savepoint restores the transaction's mode, so later code can write in that transaction.
_IN_SAVEPOINT = _ReadOnly(
    ["SAVEPOINT outbox_read", "SET TRANSACTION READ ONLY"],
    ["RELEASE outbox_read"],
    ["ROLLBACK TO outbox_read", "RELEASE outbox_read"],
)


def guarding_attempt() -> Attempt | None:
    """Returns the attempt to which the caller's writes belong, or None if it may use a second connection.

    A handler's tasks inherit its attempt, and so do the threads that copy its context.
    """
    attempt = current_attempt.get()
    return attempt if attempt and attempt.stage < Stage.COMMITTED and not is_outside.get() else None


def attempt_forbidding(driver_connection: object) -> Attempt | None:
    """Returns the caller's attempt, if the caller must not write on this connection."""
    attempt = current_attempt.get()
    if not (attempt and attempt.stage < Stage.COMMITTED and (transaction := attempt.transaction)):
        return None
    if transaction.driver.connection is not driver_connection:
        return None if is_outside.get() else attempt
    if attempt.error is not None or not means_outside.get():
        # A failed attempt's connection can serve the next, and its seal refuses each statement anyway.
        return None
    # In a test of SQLAlchemy, a second session can have the same connection.
    return attempt if transaction.is_owned or transaction.ambient else None


def refusal(advice: str) -> str:
    if means_outside.get():
        return UNDONE_WRITE
    return f"this write is outside the handler's transaction, so each retry would repeat it: {advice}"


def refuse_second_connection(driver_connection: object, advice: str) -> None:
    """Call it before a statement that is known to write."""
    if attempt := attempt_forbidding(driver_connection):
        attempt.refuse(refusal(advice))


def run_read_only(
    attempt: Attempt, connection: Any, sql: str, execute: Callable[[], T], *, commits_itself: bool, advice: str
) -> T:
    """Runs one statement on a DB-API connection to PostgreSQL, and fails the attempt if the server finds a write.

    The connection is left in its former mode, because other code can use it or its transaction next.
    """
    # Inside outside(), this is the handler's own connection, which may lock rows. A read-only mode would refuse that.
    if _CONTROL.fullmatch(sql) or (means_outside.get() and is_locking_read(sql)):
        return execute()
    read_only = _IN_TRANSACTION if commits_itself else _IN_SAVEPOINT
    _send(connection, read_only.begin)
    try:
        result = execute()
    except Exception as error:
        with suppress(Exception):
            _send(connection, read_only.undo)
        if sqlstate_of(error) not in _REFUSED_AS_WRITE:
            raise
    else:
        _send(connection, read_only.end)
        return result
    # With the server's error as its cause, the worker would take its own database for read-only.
    attempt.refuse(refusal(advice))


def _send(connection: Any, commands: list[str]) -> None:
    with closing(connection.cursor()) as cursor:
        for command in commands:
            cursor.execute(command)
