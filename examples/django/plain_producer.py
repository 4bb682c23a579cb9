"""plain_producer.py ID TOTAL: places an order without the library.

It needs Django 3.2 or newer.
"""
import os
import sys
import uuid
from decimal import Decimal

import django
from django.conf import settings
from django.db import connection, models, transaction

# A project has this in settings.py. PGHOST, PGUSER and so on give the rest.
settings.configure(USE_TZ=True, DATABASES={"default": {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": os.environ["PGDATABASE"],
}})
django.setup()


class Order(models.Model):
    id = models.IntegerField(primary_key=True)
    total = models.DecimalField(max_digits=12, decimal_places=2)

    class Meta:
        app_label = "shop"
        db_table = "orders"


class OutboxEvent(models.Model):
    """Creating one enqueues it in the current transaction."""

    event_id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    aggregate_type = models.TextField()
    aggregate_id = models.TextField()
    event_type = models.TextField()
    payload = models.JSONField()
    headers = models.JSONField(null=True, blank=True)
    subject = models.TextField(blank=True)

    class Meta:
        app_label = "shop"
        db_table = '"outbox"."events"'
        managed = False


def place(order_id: int, total: Decimal, trace: str) -> str:
    with transaction.atomic(), connection.cursor() as cursor:
        # With true, the trace context ends with the transaction.
        cursor.execute(
            "SELECT set_config('outbox.traceparent', %s, true)", [trace])
        order = Order.objects.create(id=order_id, total=total)
        event = OutboxEvent.objects.create(
            aggregate_type="order",
            aggregate_id=order.id,
            event_type="placed",
            payload={"id": order.id, "total": float(order.total)},
            headers={"ce-producer": "django"},
        )
    return str(event.event_id)


if __name__ == "__main__":
    event_id = place(int(sys.argv[1]), Decimal(sys.argv[2]),
                     os.environ.get("TRACEPARENT", ""))
    print("placed order", sys.argv[1], "with event", event_id)
