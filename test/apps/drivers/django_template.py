"""Creates Django's test database with the TEST settings of the argument."""
import json
import sys

import django
from django.conf import settings
from django.db import connection

settings.configure(DATABASES={"default": {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": "shop",
    **json.loads("{" + sys.argv[1] + "}"),
}})
django.setup()

connection.creation.create_test_db(verbosity=0, autoclobber=True)
with connection.cursor() as cursor:
    cursor.execute("CREATE EXTENSION IF NOT EXISTS outbox")
    cursor.execute("SELECT outbox.enqueue('order', 44, 'placed', '{}')")
connection.creation.destroy_test_db("shop", verbosity=0)
