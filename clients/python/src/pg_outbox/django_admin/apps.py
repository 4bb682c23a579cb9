"""The page is an application of its own, so that a project with only "pg_outbox" gets no model and no permission."""

from django.apps import AppConfig


class OutboxAdminConfig(AppConfig):
    name = "pg_outbox.django_admin"
    label = "pg_outbox_admin"
    verbose_name = "Outbox"
