"""The model that gives the page its permissions and its history. It has no table and no migration."""

from typing import Any

from django.db import models

from .._core.admin_sql import State
from ._text import both_ends

__all__ = ["Message"]

_STATES = {
    State.FAILING.value: "Failing",
    State.PARKED.value: "Parked",
    State.DUE.value: "Due",
    State.RUNNING.value: "Running",
    State.PAUSED.value: "Paused",
    State.BEHIND.value: "Parked behind",
    State.SNOOZED.value: "Snoozed",
}


class _NoRows(models.Manager):
    """Commands such as dumpdata read every model, and must neither fail nor copy the messages."""

    def get_queryset(self) -> Any:
        return super().get_queryset().none()


class Message(models.Model):
    """A message that is failing, snoozed or parked. Only the admin reads these; `objects` is always empty."""

    key = models.TextField(primary_key=True)
    """The alias of its database, a colon and its number."""
    number = models.BigIntegerField()
    stream = models.TextField()
    queue = models.TextField()
    state = models.IntegerField(choices=_STATES)
    is_parked = models.BooleanField()
    is_paused = models.BooleanField()
    """Whether its queue is paused."""
    event_id = models.TextField(null=True)
    event_type = models.TextField(null=True)
    aggregate_type = models.TextField(null=True)
    aggregate_id = models.TextField(null=True)
    subject = models.TextField(null=True)
    attempts = models.IntegerField()
    last_error = models.TextField(null=True)
    published_at = models.DateTimeField(null=True)
    parked_at = models.DateTimeField(null=True)
    next_attempt_at = models.DateTimeField("next attempt", null=True)

    objects = _NoRows()

    last_action = ""
    """What was just done to it, such as "Parked". The admin's recent actions show nothing but str() of a message."""

    class Meta:
        managed = False
        base_manager_name = "objects"
        verbose_name_plural = "failing and parked messages"
        default_permissions = ("view",)
        permissions = (
            ("retry_message", "Can retry message"),
            ("park_message", "Can park message"),
            ("discard_message", "Can discard message"),
        )

    def __str__(self) -> str:
        """The admin's history keeps 200 characters of this, which must include the event's id."""
        return f"{self.last_action} {self._named(36)} ({self.event_id} in {both_ends(self.queue, 36)})".lstrip()

    @property
    def title(self) -> str:
        return self._named(200)

    @property
    def queue_title(self) -> str:
        return both_ends(self.queue, 200)

    @property
    def database(self) -> str:
        return database_of(self.key)

    def _named(self, limit: int) -> str:
        names = [name for name in (self.aggregate_type, self.aggregate_id, self.event_type) if name]
        return " ".join(both_ends(name, limit) for name in names or [self.subject or "no subject"])


def database_of(key: str) -> str:
    return key.rpartition(":")[0]
