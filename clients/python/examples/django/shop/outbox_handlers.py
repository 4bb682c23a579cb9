"""Makes an invoice for each placed order. outbox_worker finds this module."""

from dataclasses import dataclass
from decimal import Decimal

from pg_outbox import Event
from pg_outbox.django import Queue, enqueue
from shop.models import Invoice

invoicing = Queue("invoicing")


@dataclass
class Placed:
    total: Decimal


@invoicing.on("placed")
def make_invoice(event: Event[Placed]) -> None:
    order_id, total = event.aggregate_id, event.payload.total
    Invoice.objects.create(order_id=order_id, total=total)
    # If a restore repeats the event, consumers recognize its derived id.
    # Give each further event another id, or it is dropped.
    enqueue(
        "invoice",
        order_id,
        "issued",
        {"total": float(total)},
        event_id=event.derive_id("invoicing issued"),
        on_conflict="return",
    )
