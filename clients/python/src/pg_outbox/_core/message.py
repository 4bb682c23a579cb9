"""A message as the queue returns it, and the event that a handler gets for it."""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Generic, NamedTuple, TypeVar
from urllib.parse import quote
from uuid import UUID

from . import codec

Payload = TypeVar("Payload", covariant=True)

# The binding of CloudEvents for NATS percent-encodes all other characters of a header's value.
_UNENCODED = "".join(chr(code) for code in range(0x21, 0x7F) if chr(code) not in '"%')


@dataclass(frozen=True, slots=True, kw_only=True)
class Event(Generic[Payload]):
    """An event for a handler. Annotate it as `Event[Model]` to get its payload as a `Model`."""

    id: UUID
    type: str
    aggregate_type: str
    aggregate_id: str
    payload: Payload
    aggregate_version: int | None
    subject: str
    headers: Mapping[str, str]
    attempt: int
    """It is 1 for the first attempt."""

    def derive_id(self, label: str) -> UUID:
        """Returns an id that is the same each time this event is handled, for an event that its handler enqueues.

        The label should name the queue and the new event. In SQL, the id is `md5(label || ' ' || event_id)::uuid`.
        """
        return UUID(bytes=hashlib.md5(" ".join([label, str(self.id)]).encode(), usedforsecurity=False).digest())


class Message(NamedTuple):
    """A row of receive(). It is parsed only in an attempt, so that a failure counts against this message alone."""

    id: str
    type: str
    aggregate_type: str
    aggregate_id: str
    aggregate_version: int | None
    subject: str
    attempt: int
    headers_json: str
    payload_json: str | None
    body_hex: str | None

    def headers(self) -> dict[str, Any]:
        return dict(json.loads(self.headers_json))

    def to_event(self, kind: Any) -> Event[Any]:
        """Returns the event with a payload of this type. A structured CloudEvent looks like a binary one."""
        headers = self.headers()
        envelope = self._envelope(headers)
        if envelope:
            headers = _headers_of(envelope) | headers
        return Event(
            id=UUID(self.id),
            type=self.type,
            aggregate_type=self.aggregate_type,
            aggregate_id=self.aggregate_id,
            payload=codec.read(kind, self.payload_json, self.body_hex, is_envelope=bool(envelope)),
            aggregate_version=self.aggregate_version,
            subject=self.subject,
            headers=headers,
            attempt=self.attempt,
        )

    def _envelope(self, headers: Mapping[str, str]) -> dict[str, Any] | None:
        """The queue has taken the type from an envelope, unless the headers are those of a binary CloudEvent."""
        text = self.payload_json or ""
        if '"specversion"' not in text or any(name.lower() == "ce-id" for name in headers):
            return None
        body = json.loads(text)
        return body if isinstance(body, dict) and "specversion" in body and body.get("type") == self.type else None


def _headers_of(envelope: Mapping[str, Any]) -> dict[str, str]:
    return {
        f"ce-{name}": quote(value if isinstance(value, str) else json.dumps(value), safe=_UNENCODED)
        for name, value in envelope.items()
        if name not in ("data", "data_base64") and value is not None
    }
