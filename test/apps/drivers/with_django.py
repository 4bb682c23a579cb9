"""Enqueues with the model of examples/django."""
import contextlib
import os
from typing import Any

from django.db import NotSupportedError, transaction
from plain_producer import OutboxEvent


def event(n: int, event_type: str = "kept") -> Any:
    return OutboxEvent(aggregate_type="driver", aggregate_id="django",
                       event_type=event_type, payload={"n": n})


with transaction.atomic():
    first = event(1)
    first.save()
    first.refresh_from_db()
    try:
        with transaction.atomic():
            OutboxEvent.objects.bulk_create([first], ignore_conflicts=True)
        assert os.environ["EDITION"] == "extension"
    except NotSupportedError:
        assert os.environ["EDITION"] == "kit"
    OutboxEvent.objects.bulk_create([event(2), event(3)])
    with contextlib.suppress(LookupError), transaction.atomic():
        event(0, "undone").save()
        raise LookupError
    with transaction.atomic():
        event(4).save()
