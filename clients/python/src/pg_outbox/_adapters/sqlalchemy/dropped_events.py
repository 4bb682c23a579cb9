"""Notices a session that closes with events that it has neither committed nor rolled back.

A session begins a transaction by itself, so enqueue() cannot know that the caller has already made its last commit.
"""

import sys
from typing import NamedTuple
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session, SessionTransaction

from ..._core.errors import OutsideTransaction
from ..._core.telemetry import logger


class _Event(NamedTuple):
    description: str
    follows_commit: bool


_uncommitted: WeakKeyDictionary[Session, list[_Event]] = WeakKeyDictionary()
_have_committed: WeakSet[Session] = WeakSet()


def follows_commit(session: Session, connection: Connection) -> bool:
    """Returns whether the session has committed, and written nothing since. A new event then lacks its change."""
    if session not in _have_committed or session in _uncommitted:
        return False
    return bool(connection.exec_driver_sql("SELECT pg_catalog.pg_current_xact_id_if_assigned() IS NULL").scalar())


def watch_event(session: Session, description: str, *, follows_commit: bool) -> None:
    """Call it for an event in a transaction that this session owns."""
    _uncommitted.setdefault(session, []).append(_Event(description, follows_commit))


@event.listens_for(Session, "after_commit")
def _after_commit(session: Session) -> None:
    if not session.in_nested_transaction():
        _uncommitted.pop(session, None)
        _have_committed.add(session)


@event.listens_for(Session, "after_rollback")
def _after_rollback(session: Session) -> None:
    _uncommitted.pop(session, None)


@event.listens_for(Session, "after_transaction_end")
def _after_transaction(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is not None:
        return
    dropped = _uncommitted.pop(session, [])
    # A block that ends with an exception is meant to leave nothing.
    if not dropped or sys.exception() is not None:
        return
    if dropped[0].follows_commit:
        raise OutsideTransaction(
            f"event {dropped[0].description} is dropped, because it came after its session's last commit(): "
            "enqueue it before the commit, or call rollback() to drop it on purpose"
        )
    # Closing a session is also a usual way to discard a change, and its events with it.
    for each in dropped:
        logger.warning("event %s is dropped, because its session was closed without a commit()", each.description)
