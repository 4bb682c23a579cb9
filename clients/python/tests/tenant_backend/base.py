"""A backend of Django that remembers a tenant, as that of django-tenants does."""

from django.db.backends.postgresql import base


class DatabaseWrapper(base.DatabaseWrapper):
    schema_name = "public"

    def set_schema(self, name):
        self.schema_name = name

    def set_schema_to_public(self):
        self.set_schema("public")
