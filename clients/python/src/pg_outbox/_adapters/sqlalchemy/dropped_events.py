"""Warns when a session closes with events that it has neither committed nor rolled back.

A session begins a transaction by itself, so enqueue() cannot know that the caller has already made its last commit.
"""

import sys
from weakref import WeakKeyDictionary

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction

from ..._core.telemetry import logger

_uncommitted: WeakKeyDictionary[Session, list[str]] = WeakKeyDictionary()


def watch_event(session: Session, description: str) -> None:
    """Call it for an event in a transaction that this session owns."""
    _uncommitted.setdefault(session, []).append(description)


@event.listens_for(Session, "after_commit")
def _after_commit(session: Session) -> None:
    if not session.in_nested_transaction():
        _uncommitted.pop(session, None)


@event.listens_for(Session, "after_rollback")
def _after_rollback(session: Session) -> None:
    _uncommitted.pop(session, None)


@event.listens_for(Session, "after_transaction_end")
def _after_transaction(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        dropped = _uncommitted.pop(session, [])
        # A block that ends with an exception is meant to leave nothing.
        for description in dropped if sys.exception() is None else []:
            logger.warning("event %s is dropped, because its session was closed without a commit()", description)
