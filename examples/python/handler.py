"""Makes an invoice for each placed order, with psycopg 3.

It does not keep promises 1 to 3 of docs/libraries.md. A commit or rollback in
handle() can lose or repeat the work, and nothing has a deadline.
A payload that Python cannot parse (1,000 levels) ends the process.
"""
import logging
import time
from typing import Any

import psycopg
from psycopg.rows import namedtuple_row
from psycopg.types.json import Jsonb


def handle(db: psycopg.Connection[Any], message: Any) -> None:
    order_id, total = message.aggregate_id, message.payload["total"]
    db.execute("INSERT INTO invoices (order_id, total) VALUES (%s, %s)",
               [order_id, total])
    db.execute("SELECT outbox.enqueue('invoice', %s, 'issued', %s)",
               [order_id, Jsonb({"total": total})])


def handle_next(db: psycopg.Connection[Any]) -> bool:
    message = db.execute(
        "SELECT * FROM outbox.receive('invoicing')").fetchone()
    if message is None:
        return False
    try:
        with db.transaction():
            db.execute("SELECT outbox.take('invoicing', %s)",
                       [message.event_id])
            db.execute("SELECT set_config('outbox.traceparent', %s, true)",
                       [message.headers.get("traceparent")])
            handle(db, message)
            db.execute("SELECT 1")  # Fails if handle() caught an SQL error.
    except Exception as error:
        logging.exception("event %s has failed", message.event_id)
        db.execute("SELECT outbox.give_back('invoicing', %s, %s, %s)",
                   [message.event_id, message.attempt, repr(error)])
    return True


# SIGTERM ends the process at once. So does an error of receive() or
# give_back(), such as a lost connection, so let a supervisor restart it.
# Unfinished work is rolled back, and its message returns.
if __name__ == "__main__":
    # With autocommit, receive() commits alone. PgBouncer before 1.21 cannot
    # keep prepared statements. PGHOST and so on give the rest.
    with psycopg.connect(autocommit=True, prepare_threshold=None,
                         row_factory=namedtuple_row) as connection:
        while True:
            if not handle_next(connection):
                time.sleep(0.1)
