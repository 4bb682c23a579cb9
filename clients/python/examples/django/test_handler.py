"""Tests the handler without NATS. Each test is rolled back."""

import os

import django
from django.test import TestCase

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
django.setup()

from shop.models import Invoice  # noqa: E402
from shop.outbox_handlers import invoicing  # noqa: E402


class HandlerTest(TestCase):
    def test_a_placed_order_gets_one_invoice(self) -> None:
        invoicing.deliver("order", 42, "placed", {"total": 99.5})

        self.assertEqual(Invoice.objects.get(order_id=42).total, 99.5)

    def test_an_order_needs_a_total(self) -> None:
        with self.assertRaisesRegex(TypeError, "total"):
            invoicing.deliver("order", 42, "placed", {"total": None})

        self.assertFalse(Invoice.objects.filter(order_id=42).exists())
