"""plain_producer.py ID TOTAL: places an order without the library.

It needs SQLAlchemy 1.4 or 2.
"""
import os
import sys
from decimal import Decimal
from typing import Any

from sqlalchemy import Column, FetchedValue, Integer, Numeric, Text
from sqlalchemy import create_engine, func, select
from sqlalchemy.dialects.postgresql import JSONB, UUID
from sqlalchemy.orm import Session, declarative_base

# The empty URL leaves the connection to PGHOST, PGDATABASE and so on.
engine = create_engine("postgresql+psycopg2://", future=True)
Base: Any = declarative_base()


class Order(Base):
    __tablename__ = "orders"
    id = Column(Integer, primary_key=True)
    total = Column(Numeric, nullable=False)


class OutboxEvent(Base):
    """Adding one to a session enqueues it in the session's transaction."""

    __tablename__ = "events"
    __table_args__ = {"schema": "outbox"}
    event_id = Column(UUID, primary_key=True, server_default=FetchedValue())
    aggregate_type = Column(Text, nullable=False)
    aggregate_id = Column(Text, nullable=False)
    event_type = Column(Text, nullable=False)
    payload = Column(JSONB, nullable=False)
    headers = Column(JSONB)
    subject = Column(Text)


def place(order_id: int, total: Decimal, trace: str) -> str:
    with Session(engine) as session:
        # With True, the trace context ends with the transaction.
        session.execute(
            select(func.set_config("outbox.traceparent", trace, True)))
        session.add(Order(id=order_id, total=total))
        # The session sorts its INSERTs by table. This puts the order first.
        session.flush()
        event = OutboxEvent(
            aggregate_type="order",
            aggregate_id=str(order_id),
            event_type="placed",
            payload={"id": order_id, "total": float(total)},
            headers={"ce-producer": "sqlalchemy"},
        )
        session.add(event)
        session.commit()
        return str(event.event_id)


if __name__ == "__main__":
    event_id = place(int(sys.argv[1]), Decimal(sys.argv[2]),
                     os.environ.get("TRACEPARENT", ""))
    print("placed order", sys.argv[1], "with event", event_id)
