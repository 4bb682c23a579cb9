"""Decides for how long a worker receives single messages after a batch has deadlocked.

Halving would not help: the halves deadlock again, and the server takes a second to notice each deadlock.
"""

import math
import time

# In seconds.
_FIRST_PAUSE = 30.0
_LONGEST_PAUSE = 600.0


class BatchPause:
    def __init__(self) -> None:
        self._length = _FIRST_PAUSE
        self._ends_at = -math.inf

    @property
    def is_on(self) -> bool:
        return time.monotonic() < self._ends_at

    def note_deadlock(self) -> None:
        """The batches that were running when the pause began do not lengthen it."""
        now = time.monotonic()
        if now >= self._ends_at:
            has_recurred = now - self._ends_at <= self._length
            self._length = min(2 * self._length, _LONGEST_PAUSE) if has_recurred else _FIRST_PAUSE
            self._ends_at = now + self._length
