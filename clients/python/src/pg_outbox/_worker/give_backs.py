"""The messages that a worker has yet to give back. Each stays until its call succeeds, so it outlasts an outage."""

import time
from collections.abc import Callable

from .._core import sql
from .._core.errors import DEADLOCK_DETECTED, LOCK_NOT_AVAILABLE, QUERY_CANCELED, sqlstate_of
from .._driver.control import Control
from .._executor.batch import GivenBack

# receive() leaves a lapsed lease alone for a second, so the next try must come sooner.
_RETRY_AFTER = 0.5
# The role's statement_timeout can be shorter than the wait for a lock.
_BLOCKED = (LOCK_NOT_AVAILABLE, QUERY_CANCELED, DEADLOCK_DETECTED)


class GiveBacks:
    def __init__(self, queue: str, control: Control, on_sent: Callable[[list[GivenBack]], None]) -> None:
        self._queue = queue
        self._control = control
        self._on_sent = on_sent
        self._fresh: list[list[GivenBack]] = []
        """The messages of an inner list go in one statement."""
        self._blocked: list[list[GivenBack]] = []
        """The lists of a call that has met another session's lock. They go alone, so that one holds up no other."""
        self._retry_at = 0.0

    def __bool__(self) -> bool:
        return bool(self._fresh or self._blocked)

    def add(self, messages: list[GivenBack]) -> None:
        """Any thread may call it."""
        if messages:
            self._fresh.append(messages)

    async def send(self) -> None:
        """Gives back what it can. Only one call may run at a time."""
        if self._fresh:
            await self._send_first(self._fresh, len(self._fresh))
        while self._blocked and time.monotonic() >= self._retry_at:
            if not await self._send_first(self._blocked, 1):
                self._retry_at = time.monotonic() + _RETRY_AFTER

    async def _send_first(self, lists: list[list[GivenBack]], count: int) -> bool:
        """Removes so many lists, and returns false if they have moved to the end of the blocked ones."""
        first = lists[:count]
        given = [each for messages in first for each in messages]
        try:
            await self._control.fetch(sql.give_back_many(self._queue, [_item_of(each) for each in given]))
        except Exception as error:
            if sqlstate_of(error) not in _BLOCKED:
                raise
            del lists[:count]
            self._blocked += first
            return False
        del lists[:count]
        self._on_sent(given)
        return True


def _item_of(given: GivenBack) -> dict[str, object]:
    return {
        "event_id": given.message.id,
        "attempt": given.message.attempt,
        "outcome": given.outcome,
        "error": given.error,
        "wait_ms": None if given.seconds is None else given.seconds * 1000,
    }
