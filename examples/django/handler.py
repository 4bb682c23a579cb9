"""Makes an invoice for each placed order, with Django 3.2 or newer.

It does not keep promises 1 to 3 of docs/libraries.md. A commit or rollback in
handle() can lose or repeat the work, and nothing has a deadline.
"""
import json
import logging
import os
import time
from typing import Any

import django
from django.conf import settings
from django.db import connection, models, transaction

# A project has this in settings.py. PGHOST, PGUSER and so on give the rest.
settings.configure(USE_TZ=True, DATABASES={"default": {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": os.environ["PGDATABASE"],
}})
django.setup()


class Invoice(models.Model):
    order_id = models.BigIntegerField()
    total = models.DecimalField(max_digits=12, decimal_places=2)

    class Meta:
        app_label = "shop"
        db_table = "invoices"


def sql(query: str, *params: Any) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(query, params)
        return cursor.fetchone()


def handle(order_id: str, order: Any) -> None:
    Invoice.objects.create(order_id=order_id, total=order["total"])
    sql("SELECT outbox.enqueue('invoice', %s, 'issued', %s)",
        order_id, json.dumps({"total": order["total"]}))


def handle_next() -> bool:
    # Outside of atomic(), receive() commits alone.
    message = sql("SELECT event_id, attempt, aggregate_id, payload::text,"
                  " headers ->> 'traceparent'"
                  " FROM outbox.receive('invoicing')")
    if message is None:
        return False
    event_id, attempt, order_id, payload, trace = message
    try:
        with transaction.atomic():
            sql("SELECT outbox.take('invoicing', %s)", event_id)
            sql("SELECT set_config('outbox.traceparent', %s, true)", trace)
            handle(order_id, json.loads(payload))
            sql("SELECT 1")  # Fails if handle() caught an SQL error.
    except Exception as error:
        logging.exception("event %s has failed", event_id)
        sql("SELECT outbox.give_back('invoicing', %s, %s, %s)",
            event_id, attempt, repr(error))
    return True


# SIGTERM ends the process at once. So does an error of receive() or
# give_back(), such as a lost connection, so let a supervisor restart it.
# Unfinished work is rolled back, and its message returns.
if __name__ == "__main__":
    # A project has this loop in a management command.
    while True:
        if not handle_next():
            time.sleep(0.1)
