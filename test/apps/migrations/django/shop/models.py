import os

from django.db import models


class Order(models.Model):
    id = models.IntegerField(primary_key=True)
    if os.environ["APP_VERSION"] == "2":
        note = models.TextField(null=True)

    class Meta:
        db_table = "orders"


class OutboxEvent(models.Model):
    event_id = models.UUIDField(primary_key=True)

    class Meta:
        db_table = '"outbox"."events"'
        managed = False
