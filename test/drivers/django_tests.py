"""Django's test cases on a captured table, as docs/testing.md has them."""
import os
import unittest
from typing import Any

import django
from django.conf import settings
from django.core.management import CommandError, call_command
from django.db import connection, models
from django.test import TestCase, TransactionTestCase

settings.configure(INSTALLED_APPS=["__main__"], DATABASES={"default": {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": os.environ["PGDATABASE"],
}})
django.setup()


class Product(models.Model):
    id = models.IntegerField(primary_key=True)

    class Meta:
        db_table = "products"


def select(what: str) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {what}")
        return [row[0] for row in cursor.fetchall()]


def setUpModule() -> None:
    with connection.schema_editor() as editor:
        editor.create_model(Product)
    select("outbox.capture('products', 'product', on_truncate => 'event')")


class Committing(TransactionTestCase):
    def setUp(self) -> None:
        select("outbox.reset()")

    def test_starts_empty(self) -> None:
        Product.objects.create(id=1)
        self.assertEqual(select("event_type FROM outbox.events"),
                         ["product.created"])

    test_starts_empty_again = test_starts_empty


class RollingBack(TestCase):
    def test_reset_works(self) -> None:
        Product.objects.create(id=1)
        select("outbox.reset()")
        Product.objects.create(id=2)
        self.assertEqual(select("aggregate_id FROM outbox.events"), ["2"])

    def test_backfill_says_why_it_fails(self) -> None:
        with self.assertRaisesRegex(Exception, "inside a transaction block"):
            connection.cursor().execute("CALL outbox.backfill('products')")

    def test_refused_clean_up_names_the_cure(self) -> None:
        select("outbox.capture('products', 'product')")
        with self.assertRaises(CommandError) as refusal:
            call_command("flush", interactive=False)
        self.assertIn("on_truncate", str(refusal.exception.__cause__))


unittest.main()
