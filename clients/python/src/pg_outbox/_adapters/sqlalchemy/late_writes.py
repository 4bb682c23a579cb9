"""Notices a write that a plain hook leaves in the queue's scoped session after the commit. Nothing would commit it."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from sqlalchemy import text
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.orm import Session

from ..._core.errors import OutsideTransaction
from .session import has_changes

_HAS_WRITTEN = text("SELECT pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL")
_DROPPED = "a write in the scoped session after the handler's commit is lost: call commit() after it"


class LateWrites:
    """It serves one attempt."""

    def __init__(self) -> None:
        self._sessions: set[Session] = set()
        self._has_dropped = False

    @property
    def has_sessions(self) -> bool:
        return bool(self._sessions)

    def watch(self, session: Session) -> None:
        """close() drops the changes before any of its events. An error there would break Flask's teardown."""
        if session not in self._sessions:
            self._sessions.add(session)
            # A session can outlast its attempt, and its wrappers must not pile up.
            usual = vars(session).setdefault("_close_without_outbox", session.close)
            session.close = partial(self._close, session, usual)  # type: ignore[method-assign]

    def check(self) -> None:
        """Call it after the last hook. Without Flask, the session can still be open."""
        for session in self._sessions:
            session.close()
        if self._has_dropped:
            raise OutsideTransaction(_DROPPED)

    def _close(self, session: Session, usual: Callable[[], None]) -> None:
        # If the transaction has failed, the hook has already seen that error.
        with suppress(SQLAlchemyError):
            self._has_dropped |= session.in_transaction() and (has_changes(session) or session.scalar(_HAS_WRITTEN))
        usual()
