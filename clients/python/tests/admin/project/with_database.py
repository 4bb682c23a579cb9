"""A test of the project, for Django's own runner. Its database has no outbox."""

from django.contrib.auth.models import Permission
from django.test import TransactionTestCase


class Permissions(TransactionTestCase):
    serialized_rollback = True

    def test_the_page_has_four(self):
        self.assertEqual(Permission.objects.filter(content_type__app_label="pg_outbox_admin").count(), 4)
