"""Django's test cases and commands on a captured table, as the manual says."""
import io
import json
import os
import sys
import unittest
from typing import Any

import django
from django.apps import apps
from django.conf import settings
from django.core.management import CommandError, call_command
from django.db import connection, models, transaction
from django.test import TestCase, TransactionTestCase

settings.configure(INSTALLED_APPS=["__main__"], DATABASES={"default": {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": os.environ["PGDATABASE"],
}})
django.setup()
# dumpdata skips an application that has no module of models.
apps.get_app_config("__main__").models_module = sys.modules[__name__]


class Product(models.Model):
    id = models.IntegerField(primary_key=True)

    class Meta:
        db_table = "products"


class OutboxEvent(models.Model):
    event_id = models.UUIDField(primary_key=True)

    class Meta:
        db_table = '"outbox"."events"'
        managed = False


def dumped_models(*options: str) -> set[str]:
    output = io.StringIO()
    call_command("dumpdata", *options, stdout=output)
    return {row["model"] for row in json.loads(output.getvalue())}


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

    def test_dumpdata_must_exclude_the_events(self) -> None:
        Product.objects.create(id=1)
        self.assertIn("__main__.outboxevent", dumped_models())
        self.assertEqual(dumped_models("--exclude", "__main__.OutboxEvent"),
                         {"__main__.product"})

    def test_remove_field_waits_for_the_end_of_a_capture(self) -> None:
        if not select("1 FROM pg_extension WHERE extname = 'outbox'"):
            return  # The kit has no conditions.
        price: Any = models.IntegerField(null=True)
        price.set_attributes_from_name("price")
        with connection.schema_editor() as editor:
            editor.add_field(Product, price)
            select("outbox.capture('products', condition => 'NEW.price > 0',"
                   " insert_event => 'priced', name => 'priced')")
            with self.assertRaisesRegex(
                    Exception, "uncapture.'public.products', 'priced'"):
                with transaction.atomic():
                    editor.remove_field(Product, price)
            select("outbox.uncapture('public.products', 'priced')")
            editor.remove_field(Product, price)
        self.assertEqual(select("name FROM outbox.captures"), ["main"])

    def test_backfill_says_why_it_fails(self) -> None:
        with self.assertRaisesRegex(Exception, "inside a transaction block"):
            connection.cursor().execute("CALL outbox.backfill('products')")

    def test_refused_clean_up_names_the_cure(self) -> None:
        select("outbox.capture('products', 'product')")
        with self.assertRaises(CommandError) as refusal:
            call_command("flush", interactive=False)
        self.assertIn("on_truncate", str(refusal.exception.__cause__))


unittest.main()
