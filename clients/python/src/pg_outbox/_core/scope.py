"""The blocks that the application has exempted from needing a transaction."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar

from .errors import OutsideTransaction

is_outside = ContextVar("outbox_outside", default=False)
means_outside = ContextVar("outbox_means_outside", default=False)
"""It is false inside a hook's block that surrounds the handler, because that only gives a permission."""
has_committed = ContextVar("outbox_has_committed", default=False)
"""It is true at the ends of plain hooks after a commit. No retry would make up for an event that is refused there."""
watch_block: ContextVar[Callable[[], AbstractContextManager[None]]] = ContextVar("outbox_watch", default=nullcontext)
"""It surrounds each block of outside(), for a framework that sends its writes later."""

UNDONE_WRITE = (
    "this write in outside() is on the handler's own connection, so a failure would undo it: "
    "use a second connection, such as another alias or session, or make and flush it before the block"
)


@contextmanager
def outside() -> Iterator[None]:
    """Allows an event without a transaction, and in a handler a write on a second connection, which a retry repeats.

    It refuses a write on the handler's own connection, which would be undone with the attempt.
    """
    permission, intent = is_outside.set(True), means_outside.set(True)
    try:
        with watch_block.get()():
            yield
    finally:
        is_outside.reset(permission)
        means_outside.reset(intent)


def refuse_event(advice: str) -> None:
    """Call it for an event without a transaction. It returns only inside outside(), or in a hook after the commit."""
    if not (is_outside.get() or has_committed.get()):
        raise OutsideTransaction(
            f"an event needs the transaction of the change that it reports: {advice}, or use pg_outbox.outside()"
        )
