"""The blocks that the application has exempted from needing a transaction."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from .errors import OutsideTransaction

is_outside = ContextVar("outbox_outside", default=False)


@contextmanager
def outside() -> Iterator[None]:
    """Allows an event without a transaction, and in a handler a write on a second connection, which a retry repeats.

    It moves nothing out of the transaction: a write on the handler's own connection stays there.
    """
    token = is_outside.set(True)
    try:
        yield
    finally:
        is_outside.reset(token)


def refuse_event(advice: str) -> None:
    """Call it for an event without a transaction. It returns only inside outside()."""
    if not is_outside.get():
        raise OutsideTransaction(
            f"an event needs the transaction of the change that it reports: {advice}, or use pg_outbox.outside()"
        )
