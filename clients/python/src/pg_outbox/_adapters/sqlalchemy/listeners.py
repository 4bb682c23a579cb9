"""Holds a session's listeners of after_commit back until the real commit, and then shows them the handler's notes.

An application's listeners of before_commit leave notes for those of after_commit, in `session.info` or in attributes of
the session. The handler's next commit() can replace these notes, and each commit() expires the rows in them.
All other values on the session stay as the handler has left them.
"""

from collections.abc import Callable
from itertools import pairwise
from typing import Any, NamedTuple

from sqlalchemy.orm import InstanceState, Session

_ATTRIBUTES_OF_SQLALCHEMY = frozenset(dir(Session()))
_COLLECTIONS = (dict, frozenset, list, set, tuple)
_MISSING = object()

# The key says whether a note is in `session.info`, and has its name.
Notes = dict[tuple[bool, Any], object]


class _Commit(NamedTuple):
    notes: Notes
    rows: list[tuple[InstanceState[Any], dict[str, Any]]]
    follows_rollback: bool

    def restore_rows(self) -> None:
        for state, values in self.rows:
            state.dict.update(values)

    @property
    def is_empty(self) -> bool:
        return all(map(_is_empty, self.notes.values()))

    def has_forgotten(self, earlier: "_Commit") -> bool:
        """Notes that collect the rows of several commits never become empty again, unless a rollback clears them."""
        return self.is_empty and not earlier.is_empty and not self.follows_rollback


def _restore_rows(commits: list[_Commit]) -> None:
    for commit in commits:
        commit.restore_rows()


def _is_empty(note: object) -> bool:
    """A dict of empty lists is empty too."""
    if isinstance(note, dict):
        return all(isinstance(value, _COLLECTIONS) and not value for value in note.values())
    return note is None or (isinstance(note, (*_COLLECTIONS, int)) and not note)


class _WatchedListeners:
    """Stands in for the listeners of before_commit on one session, and learns which notes they assign."""

    def __init__(self, session: Session) -> None:
        dispatch: Any = session.dispatch
        self._listeners = dispatch.before_commit.for_modify(dispatch)
        self.assigned: set[tuple[bool, Any]] = set()
        dispatch.before_commit = self

    def __call__(self, session: Session) -> None:
        if self._listeners:
            before = _notes_of(session)
            self._listeners(session)
            after = _notes_of(session)
            self.assigned |= {key for key, value in after.items() if before.get(key, _MISSING) is not value}

    def __getattr__(self, name: str) -> Any:
        """A handler can add and remove listeners."""
        return getattr(self._listeners, name)


def _notes_of(session: Session) -> Notes:
    attributes = vars(session)
    notes: Notes = {(False, name): attributes[name] for name in attributes.keys() - _ATTRIBUTES_OF_SQLALCHEMY}
    return notes | {(True, name): value for name, value in session.info.items()}


def contents_of_notes(session: Session) -> list[object]:
    """Returns the notes and their items, so that a later call also shows a change in place."""
    contents: list[object] = []
    for note in _notes_of(session).values():
        contents.append(note)
        if isinstance(note, _COLLECTIONS):
            contents.extend(note)
        if isinstance(note, dict):
            contents.extend(note.values())
    return contents


class HeldListeners:
    """Stands in for the listeners of after_commit on one session."""

    def __init__(self, session: Session, on_commit: Callable[[], None]) -> None:
        """`on_commit` learns at once of each commit that is not a savepoint's."""
        dispatch: Any = session.dispatch
        self._listeners = dispatch.after_commit.for_modify(dispatch)
        self._before_commit = _WatchedListeners(session)
        self._session = session
        self._on_commit = on_commit
        self._commits: list[_Commit] = []
        self._has_expired_rows = False
        self._follows_rollback = False
        dispatch.after_commit = self

    def __call__(self, session: Session) -> None:
        """SQLAlchemy calls it at each commit, also of a savepoint, before it expires the rows."""
        rows = []
        if not session.in_nested_transaction():
            self._on_commit()
            self._has_expired_rows |= session.expire_on_commit
            if self._has_expired_rows:
                rows = [(state, dict(state.dict)) for state in session.identity_map.all_states() if not state.expired]
        self._commits.append(_Commit(self._notes(), rows, self._follows_rollback))
        self._follows_rollback = False

    def note_rollback(self) -> None:
        self._follows_rollback = True

    def __getattr__(self, name: str) -> Any:
        """A handler can add and remove listeners."""
        return getattr(self._listeners, name)

    def run(self) -> None:
        """Calls the listeners for the last commit, or for each that has notes if those keep one commit's rows.

        Any other note can have the rows of several commits. Another call would repeat those.
        """
        commits, self._commits = self._commits, []
        shown: Notes = {key: _MISSING for commit in commits for key in commit.notes}
        _restore_rows(commits)
        keeps_one_commit = any(later.has_forgotten(earlier) for earlier, later in pairwise(commits))
        announced = [commit for commit in commits if not commit.is_empty] if keeps_one_commit else commits[-1:]
        for commit in announced:
            # The last call also stands for the later commits, which can have changed the rows.
            _restore_rows(commits if commit is announced[-1] else [commit])
            self._replace_notes(shown, commit.notes)
            shown = commit.notes
            self._listeners(self._session)

    def _notes(self) -> Notes:
        assigned = self._before_commit.assigned
        return {key: value for key, value in _notes_of(self._session).items() if key in assigned} if assigned else {}

    def _replace_notes(self, old: Notes, new: Notes) -> None:
        """A note that both have stays as the listeners have left it."""
        for key in old.keys() | new.keys():
            is_info, name = key
            store = self._session.info if is_info else vars(self._session)
            if key not in new:
                store.pop(name, None)
            elif old.get(key, _MISSING) is not new[key]:
                store[name] = new[key]
