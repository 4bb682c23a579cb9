"""Makes an invoice for each placed order, with psycopg 3 and no library.

It keeps the first three promises of docs/libraries.md, with these exceptions:
- It handles one message at a time, and has no way to cancel a handler. The
  process ends instead if a message, or a wait for a lock or for a silent
  connection, exceeds the deadline. An error of receive() or give_back(), such
  as a lost connection, also ends it. Let a supervisor restart it.
- It cannot seal a second connection, or a write that follows ROLLBACK in the
  same text.

A statement may take 25 seconds, and so may a pause between two statements,
such as a call to another service. SIGTERM ends the process at once.
Unfinished work is rolled back, and its message returns.
"""
import json
import logging
import os
import signal
import threading
import time
import traceback
from collections.abc import Iterator
from contextlib import closing, contextmanager
from decimal import Decimal
from typing import Any
from uuid import UUID

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import namedtuple_row

# The deadline and the two timeouts must be above your slowest message's time.
DEADLINE_SECONDS = 30

# The timeouts end the transaction on the server, even if this process cannot.
# Until the CLOSE, a COMMIT has to run the cursor's query, which fails.
BEGIN = """
    BEGIN;
    SET LOCAL statement_timeout = '25s';
    SET LOCAL idle_in_transaction_session_timeout = '25s';
    DECLARE outbox_seal CURSOR WITH HOLD
        FOR SELECT current_setting('a handler of outbox must not commit')
"""


class Transaction:
    """Runs the work's statements, but none that would commit alone."""

    def __init__(self, db: psycopg.Connection[Any]) -> None:
        self._db = db
        self._is_closed = False
        self._lock = threading.Lock()

    def execute(self, query: Any, params: Any = None) -> list[Any]:
        """Returns the rows, because a cursor could outlive the transaction."""
        with self._lock:
            status = self._db.info.transaction_status
            if self._is_closed or status == TransactionStatus.IDLE:
                raise RuntimeError("the transaction of the handler has ended")
            cursor = self._db.execute(query, params)
            return list(cursor) if cursor.description else []

    def close(self) -> None:
        with self._lock:
            self._is_closed = True


def handle(tx: Transaction, event_id: UUID, order_id: str, order: Any) -> None:
    tx.execute("INSERT INTO invoices (order_id, total) VALUES (%s, %s)",
               [order_id, order["total"]])
    # If a restore repeats the event, consumers recognize its derived id.
    # Give each further event another id, or it is dropped.
    tx.execute("SELECT outbox.enqueue('invoice', %s, 'issued',"
               " jsonb_build_object('total', %s::numeric),"
               " event_id => md5('invoicing issued ' || %s)::uuid,"
               " on_conflict => 'return')",
               [order_id, order["total"], event_id])


def take_and_handle(db: psycopg.Connection[Any], message: Any) -> None:
    db.execute(BEGIN)
    db.execute("SELECT set_config('outbox.traceparent', %s, true)"
               " FROM outbox.take('invoicing', %s)",
               [message.trace, message.event_id])
    order = json.loads(message.payload, parse_int=Decimal, parse_float=Decimal)
    with closing(Transaction(db)) as tx:
        handle(tx, message.event_id, message.aggregate_id, order)
    # The CLOSE fails if handle() has caught an SQL error, or has rolled back.
    db.execute("CLOSE outbox_seal; COMMIT")


def attempt(db: psycopg.Connection[Any], message: Any) -> None:
    try:
        take_and_handle(db, message)
    except BaseException as error:
        logging.exception("event %s has failed", message.event_id)
        db.rollback()
        # PostgreSQL refuses a text with a NUL or with half a character.
        text = "".join(traceback.format_exception_only(type(error), error))
        text = text.replace("\0", " ").encode(errors="replace").decode()
        db.execute("SELECT outbox.give_back('invoicing', %s, %s, %s)",
                   [message.event_id, message.attempt, text.strip()])


@contextmanager
def deadline(what: str) -> Iterator[None]:
    def end_process() -> None:
        logging.critical("%s has exceeded the deadline", what)
        os._exit(1)

    watchdog = threading.Timer(DEADLINE_SECONDS, end_process)
    watchdog.start()
    try:
        yield
    finally:
        watchdog.cancel()


def handle_next(db: psycopg.Connection[Any]) -> bool:
    # The payload stays text, so that a bad one fails only its own attempt.
    with deadline("receive()"):
        message = db.execute(
            "SELECT event_id, attempt, aggregate_id, payload::text,"
            " headers ->> 'traceparent' AS trace"
            " FROM outbox.receive('invoicing')").fetchone()
    if message is None:
        return False
    with deadline(f"event {message.event_id}"):
        attempt(db, message)
    return True


if __name__ == "__main__":
    # Otherwise Ctrl-C would only fail the running attempt.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    # With autocommit, receive() commits alone. PgBouncer before 1.21 cannot
    # keep prepared statements. PGHOST and so on give the rest.
    with psycopg.connect(autocommit=True, prepare_threshold=None,
                         row_factory=namedtuple_row) as connection:
        while True:
            if not handle_next(connection):
                time.sleep(0.1)
