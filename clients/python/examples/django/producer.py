"""producer.py ID TOTAL: places an order with Django and the library."""

import os
import sys
from decimal import Decimal

import django
from django.db import transaction

from pg_outbox.django import enqueue

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
django.setup()

from shop.models import Order  # noqa: E402

with transaction.atomic():
    order = Order.objects.create(id=int(sys.argv[1]), total=Decimal(sys.argv[2]))
    event_id = enqueue(
        "order", order.id, "placed", {"id": order.id, "total": float(order.total)}, headers={"ce-producer": "django"}
    )
print("placed order", order.id, "with event", event_id)
