"""Refuses the changes of a block of outside() that the handler's session would flush after that block."""

from collections.abc import Iterator
from contextlib import contextmanager

from sqlalchemy.orm import Session
from sqlalchemy.orm.attributes import instance_state

from ..._core.scope import UNDONE_WRITE
from ..._driver.branches import current_runner
from ..._driver.transaction import Guard


@contextmanager
def refuse_changes(session: Session, attempt: Guard, handler: object) -> Iterator[None]:
    """`handler` is a thread or task. During a block of any other, the handler itself can change rows."""
    if current_runner() is not handler:
        yield
        return
    before = _changed_rows(session)
    yield
    if _changed_rows(session) - before:
        attempt.refuse(UNDONE_WRITE)


def _changed_rows(session: Session) -> set[object]:
    return {instance_state(row) for row in [*session.deleted, *filter(session.is_modified, session.dirty)]}
