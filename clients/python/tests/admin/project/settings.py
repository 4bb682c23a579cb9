"""A project with the admin. libpq's variables name the database, and OTHER_DATABASE has the other edition.

With POOLER_PORT, the project connects through PgBouncer.
"""

import os

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["127.0.0.1", "testserver"]
ROOT_URLCONF = "urls"
STATIC_URL = "static/"
INSTALLED_APPS = [
    *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles")),
    *os.environ.get("OUTBOX_APPS", "pg_outbox pg_outbox.django_admin").split(),
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
_PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": _PROCESSORS},
    }
]

_default = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"], "USER": "app"}
_default["PORT"] = os.environ.get("POOLER_PORT", "")
DATABASES = {
    "default": _default,
    "replica": _default | {"OPTIONS": {"options": "-c default_transaction_read_only=on"}},
    "other": _default | {"NAME": os.environ["OTHER_DATABASE"]},
    "serializable": _default | {"OPTIONS": {"options": "-c default_transaction_isolation=serializable"}},
    "sqlite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
    **{role: _default | {"USER": role} for role in ("on_call", "watcher", "auditor", "only_reader", "stranger")},
}
