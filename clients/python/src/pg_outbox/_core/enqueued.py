"""Lists the events of a test's transaction."""

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NoReturn
from uuid import UUID

from . import sql
from .errors import INSUFFICIENT_PRIVILEGE, OutsideTransaction, sqlstate_of

_ENDLESS = {"Infinity": datetime.max.replace(tzinfo=UTC), "-Infinity": datetime.min.replace(tzinfo=UTC)}


@dataclass(frozen=True, slots=True, kw_only=True)
class EnqueuedEvent:
    """An event in the outbox, as a test sees it."""

    id: UUID
    type: str
    aggregate_type: str
    aggregate_id: str
    payload: Any
    """It is plain JSON, or the str of enqueue_text(), or the bytes of enqueue_bytes()."""
    aggregate_version: int | None
    subject: str | None
    """It is None unless the producer has chosen one."""
    headers: Mapping[str, str]
    not_before: datetime | None


def refuse_listing() -> NoReturn:
    raise OutsideTransaction("events can be listed only in the transaction that has enqueued them, before its end")


async def list_enqueued(
    fetch: Callable[[sql.Statement], Awaitable[Sequence[Sequence[Any]]]], *, is_in_transaction: bool
) -> list[EnqueuedEvent]:
    """It refuses where the list would be empty although there are events."""
    if not is_in_transaction:
        refuse_listing()
    try:
        rows = await fetch(sql.ENQUEUED_EVENTS)
    except Exception as error:
        if sqlstate_of(error) != INSUFFICIENT_PRIVILEGE:
            raise
        remedy = "call outbox.grant_reader() for it in the test database"
        raise RuntimeError(f"this role may not list events: {remedy}") from error
    return [_event_of(json.loads(text)) for (text,) in rows]


def _event_of(row: dict[str, Any]) -> EnqueuedEvent:
    payload, seconds = row["payload"], row["not_before"]
    if row["payload_text"] is not None:
        payload = row["payload_text"]
    elif row["payload_hex"] is not None:
        payload = bytes.fromhex(row["payload_hex"])
    return EnqueuedEvent(
        id=UUID(row["event_id"]),
        type=row["event_type"],
        aggregate_type=row["aggregate_type"],
        aggregate_id=row["aggregate_id"],
        payload=payload,
        aggregate_version=row["aggregate_version"],
        subject=row["subject"],
        headers=row["headers"] or {},
        not_before=None if seconds is None else _ENDLESS.get(seconds) or datetime.fromtimestamp(float(seconds), UTC),
    )
