"""Decides when a worker looks for messages: how long it sleeps, and how far it receives ahead."""

import math
import time
from collections.abc import Sequence

from .._executor.batch import GivenBack

# The shortest and the longest sleep, in seconds.
_WHILE_LISTENING = (0.1, 2.0)
_WHILE_POLLING = (0.005, 0.1)
# Later retries are left to the polls.
_MAX_RETRIES = 1000
_MAX_AHEAD = 100
# After this time, a handled message counts half towards the number to receive ahead.
_HALF_LIFE = 0.1


def _wait_of(given: GivenBack) -> float:
    """Returns the longest time that the message can have to wait."""
    if given.seconds is not None:
        return given.seconds
    return 0 if given.error is None else min(0.05 * 2.0 ** min(given.message.attempt, 30), 600)


class Poller:
    """A worker always polls, because no notification tells of a retry or a lapsed lease."""

    def __init__(self, poll_interval: float | None) -> None:
        self._poll_interval = poll_interval
        self._active_at = self._decayed_at = time.monotonic()
        self._handled_lately = 0.0
        self._retries: list[float] = []
        """The times at which the messages that this worker has given back are due, in ascending order."""

    def note_activity(self) -> None:
        """A message has come, or its handler has ended."""
        self._active_at = time.monotonic()

    def note_handled(self) -> None:
        """Threads call this. A race can only change an estimate."""
        self._handled_lately += 1

    def note_given_back(self, given: Sequence[GivenBack]) -> None:
        now = time.monotonic()
        self._retries = sorted({*self._retries, *(now + _wait_of(each) for each in given)})[:_MAX_RETRIES]

    def ahead(self) -> int:
        """Returns how many messages to receive beyond the free slots: as many as were handled lately."""
        now = time.monotonic()
        self._handled_lately *= 0.5 ** ((now - self._decayed_at) / _HALF_LIFE)
        self._decayed_at = now
        return min(int(self._handled_lately), _MAX_AHEAD)

    def sleep(self, polled_at: float, *, is_listening: bool) -> float:
        """Returns the sleep after a poll that began at this time, and found nothing."""
        now = time.monotonic()
        shortest, longest = _WHILE_LISTENING if is_listening else _WHILE_POLLING
        interval = self._poll_interval or min(max((now - self._active_at) / 4, shortest), longest)
        self._retries = [due_at for due_at in self._retries if due_at > polled_at]
        return min(interval, self._retries[0] - now if self._retries else math.inf)
