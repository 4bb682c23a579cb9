"""Makes an invoice for each placed order, with SQLAlchemy 1.4 or 2.

It does not keep promises 1 to 3 of docs/libraries.md. A commit or rollback in
handle() can lose or repeat the work, and nothing has a deadline.
A payload that Python cannot parse (1,000 levels) stops the whole queue.
"""
import logging
import time
from typing import Any

from sqlalchemy import BigInteger, Column, Numeric
from sqlalchemy import create_engine, func, literal, select, text
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Session, declarative_base

# The empty URL leaves the connection to PGHOST, PGDATABASE and so on.
engine = create_engine("postgresql+psycopg2://", future=True)
Base: Any = declarative_base()


class Invoice(Base):
    __tablename__ = "invoices"
    id = Column(BigInteger, primary_key=True)
    order_id = Column(BigInteger, nullable=False)
    total = Column(Numeric, nullable=False)


def handle(session: Session, message: Any) -> None:
    order_id, total = message.aggregate_id, message.payload["total"]
    session.add(Invoice(order_id=int(order_id), total=total))
    session.flush()
    session.execute(select(func.outbox.enqueue(
        "invoice", order_id, "issued", literal({"total": total}, JSONB))))


def handle_next() -> bool:
    with engine.begin() as connection:  # receive() commits alone.
        message = connection.execute(
            text("SELECT * FROM outbox.receive('invoicing')")).first()
    if message is None:
        return False
    try:
        with Session(engine) as session, session.begin():
            session.execute(text("SELECT outbox.take('invoicing', :id)"),
                            {"id": message.event_id})
            session.execute(
                text("SELECT set_config('outbox.traceparent', :trace, true)"),
                {"trace": message.headers.get("traceparent")})
            handle(session, message)
            # This fails if handle() caught an SQL error.
            session.execute(text("SELECT 1"))
    except Exception as error:
        logging.exception("event %s has failed", message.event_id)
        with engine.begin() as connection:
            connection.execute(
                text("SELECT outbox.give_back('invoicing', :id, :n, :error)"),
                {"id": message.event_id, "n": message.attempt,
                 "error": repr(error)})
    return True


# SIGTERM ends the process at once. So does an error of receive() or
# give_back(), such as a lost connection, so let a supervisor restart it.
# Unfinished work is rolled back, and its message returns.
if __name__ == "__main__":
    while True:
        if not handle_next():
            time.sleep(0.1)
