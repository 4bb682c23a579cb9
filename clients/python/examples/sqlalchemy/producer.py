"""producer.py ID TOTAL: places an order with SQLAlchemy and the library."""

import sys
from decimal import Decimal

from models import Order, sessions

from pg_outbox.sqlalchemy import enqueue

order_id, total = int(sys.argv[1]), Decimal(sys.argv[2])
with sessions.begin() as session:
    session.add(Order(id=order_id, total=total))
    event_id = enqueue(
        session,
        "order",
        order_id,
        "placed",
        {"id": order_id, "total": float(total)},
        headers={"ce-producer": "sqlalchemy"},
    )
print("placed order", order_id, "with event", event_id)
