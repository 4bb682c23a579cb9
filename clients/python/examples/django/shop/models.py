"""The tables of schema.sql and queue.sql."""

from django.db import models


class Order(models.Model):
    id = models.IntegerField(primary_key=True)
    total = models.DecimalField(max_digits=12, decimal_places=2)

    class Meta:
        db_table = "orders"


class Invoice(models.Model):
    id = models.BigAutoField(primary_key=True)
    order_id = models.BigIntegerField()
    total = models.DecimalField(max_digits=12, decimal_places=2)

    class Meta:
        db_table = "invoices"
