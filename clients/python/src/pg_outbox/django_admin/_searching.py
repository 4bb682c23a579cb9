"""Finds messages by the names that the list shows."""

from typing import Any

from django.db.models import Q, TextField, Value
from django.db.models.functions import Concat
from django.db.models.lookups import IExact


def named(words: str) -> Any:
    """Returns the condition that these words are a message's whole id, aggregate or title."""
    aggregate = Concat("aggregate_type", Value(" "), "aggregate_id", output_field=TextField())
    title = Concat(aggregate, Value(" "), "event_type", output_field=TextField())
    names = Q(event_id__iexact=words) | Q(aggregate_id__iexact=words) | Q(subject__iexact=words)
    return names | IExact(aggregate, words) | IExact(title, words)
