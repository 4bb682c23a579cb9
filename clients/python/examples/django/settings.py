"""PGHOST, PGUSER and so on give the rest of the connection."""

import os

INSTALLED_APPS = ["pg_outbox", "shop"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": os.environ["PGDATABASE"],
    }
}
