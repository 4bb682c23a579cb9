"""What the running code is part of: an attempt, or a block that the application has exempted."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from ._errors import OutsideTransaction

if TYPE_CHECKING:
    from ._attempt import Attempt

current_attempt: "ContextVar[Attempt | None]" = ContextVar("outbox_attempt", default=None)
is_outside = ContextVar("outbox_outside", default=False)


@contextmanager
def outside() -> Iterator[None]:
    """Allows an event without a transaction, and in a handler a second session, whose writes a retry repeats."""
    token = is_outside.set(True)
    try:
        yield
    finally:
        is_outside.reset(token)


def cancelled(wait: float = 0) -> bool:
    """Returns whether the worker has given up the running handler, after waiting up to `wait` seconds for that.

    It is for blocking handlers, because a thread cannot be cancelled. Outside a handler, it only sleeps.
    """
    if attempt := current_attempt.get():
        return attempt.cancellation.wait(wait)
    time.sleep(wait)
    return False


def refuse_event(advice: str) -> None:
    """Call it for an event without a transaction. It returns only inside outside()."""
    if not is_outside.get():
        raise OutsideTransaction(
            f"an event needs the transaction of the change that it reports: {advice}, or use pg_outbox.outside()"
        )
