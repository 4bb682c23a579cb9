"""Makes an invoice for each placed order, with SQLAlchemy and the library.

Start it with: pg-outbox handler:invoicing --timeout 30
"""

from dataclasses import dataclass
from decimal import Decimal

from models import Invoice, sessions
from sqlalchemy.orm import Session

from pg_outbox import Event
from pg_outbox.sqlalchemy import Queue, enqueue

invoicing = Queue("invoicing", sessions)


@dataclass
class Placed:
    total: Decimal


@invoicing.on("placed")
def make_invoice(event: Event[Placed], session: Session) -> None:
    order_id, total = int(event.aggregate_id), event.payload.total
    session.add(Invoice(order_id=order_id, total=total))
    # If a restore repeats the event, consumers recognize its derived id.
    # Give each further event another id, or it is dropped.
    enqueue(
        session,
        "invoice",
        order_id,
        "issued",
        {"total": float(total)},
        event_id=event.derive_id("invoicing issued"),
        on_conflict="return",
    )
