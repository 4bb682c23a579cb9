"""Runs Django's operations on the deployed table, in one transaction.

Each argument is the name of an operation, or SQL.
"""

import os
import sys

import django
from django.db import connection, migrations
from django.db.migrations.loader import MigrationLoader

OPERATIONS = {
    "columns": [
        migrations.RenameField("Order", "note", "remark"),
        migrations.RemoveField("Order", "remark"),
    ],
    "drop": [migrations.DeleteModel("Order")],
}

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()

migration = migrations.Migration("change", "shop")
for step in sys.argv[1:]:
    migration.operations += OPERATIONS.get(step, [migrations.RunSQL(step)])
with connection.schema_editor() as editor:
    migration.apply(MigrationLoader(connection).project_state(), editor)
