"""What becomes of the messages that were received for one handler. A single message is a batch of one."""

import time
from collections.abc import Iterable
from typing import Literal, NamedTuple

from .._core.errors import Park, RetryAfter, describe, steering_of
from .._core.message import Message
from .._core.sql import BATCH_LEASE


class GivenBack(NamedTuple):
    message: Message
    outcome: Literal["retry", "park", "snooze", "release"]
    """A message that was not tried is released."""
    error: str | None = None
    seconds: float | None = None
    """It replaces the queue's own wait."""


def _untried(messages: Iterable[Message], seconds: float | None = None) -> list[GivenBack]:
    return [GivenBack(message, "release", seconds=seconds) for message in messages]


class Batch:
    """The caller tries the first part in a transaction, and reports the outcome, until no part is left.

    What a call returns must be given back in one statement, or the leases of later messages would look lapsed.
    """

    def __init__(self, messages: list[Message]) -> None:
        self.parts = [messages]
        self.first_message = messages[0]
        self.received_at = time.monotonic()
        self._uncommitted = len(messages)
        self._first_error: BaseException | None = None

    @property
    def error_of_no_message(self) -> BaseException | None:
        """The error of a batch whose messages have all been handled in smaller parts."""
        return self._first_error if self._uncommitted == 0 else None

    def committed(self) -> None:
        self._uncommitted -= len(self.parts.pop(0))

    def refused(self) -> list[GivenBack]:
        """A message of the first part could not be taken."""
        part = self.parts.pop(0)
        return self._halve(part) if len(part) > 1 else _untried(part + self._remove_successors_of(part))

    def failed(self, error: BaseException, *, was_interrupted: bool) -> list[GivenBack]:
        """An interrupted part is not halved, because each half could hang again."""
        part = self.parts.pop(0)
        if self._first_error is None:
            self._first_error = error
        steering = steering_of(error)
        seconds = steering.seconds if isinstance(steering, RetryAfter) else None
        if len(part) > 1 and not was_interrupted and seconds is None:
            return self._halve(part)
        others = self._remove_successors_of(part) if seconds is None else self._remove_all()
        text, parks = describe(error), isinstance(steering, Park)
        tried = [GivenBack(message, "park" if parks else "retry", text, seconds) for message in part]
        return tried + _untried(others, seconds)

    def snoozed(self, seconds: float) -> list[GivenBack]:
        return [GivenBack(message, "snooze", seconds=seconds) for message in self._remove_all()]

    def release_late_parts(self) -> list[GivenBack]:
        """Call it before a part is tried. The parts that wait for it would lose an attempt when their lease ends."""
        if len(self.parts) < 2 or time.monotonic() - self.received_at < BATCH_LEASE / 2:
            return []
        first = self.parts.pop(0)
        late = self.abandon()
        self.parts = [first]
        return late

    def abandon(self) -> list[GivenBack]:
        return _untried(self._remove_all())

    def _halve(self, part: list[Message]) -> list[GivenBack]:
        middle = (len(part) + 1) // 2
        self.parts[:0] = part[:middle], part[middle:]
        return []

    def _remove_all(self) -> list[Message]:
        parts, self.parts = self.parts, []
        return [message for part in parts for message in part]

    def _remove_successors_of(self, messages: list[Message]) -> list[Message]:
        aggregates = {(message.aggregate_type, message.aggregate_id) for message in messages}

        def is_successor(message: Message) -> bool:
            return (message.aggregate_type, message.aggregate_id) in aggregates

        successors = [message for part in self.parts for message in part if is_successor(message)]
        parts = ([message for message in part if not is_successor(message)] for part in self.parts)
        self.parts = [part for part in parts if part]
        return successors
