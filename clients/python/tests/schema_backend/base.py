"""A backend of Django that sets the search_path only once, as django-pgschemas does with LIMIT_SET_CALLS."""

from django.db.backends.postgresql import base


class DatabaseWrapper(base.DatabaseWrapper):
    _has_search_path = _setting_search_path = False

    def rollback(self):
        self._has_search_path = False
        super().rollback()

    def _cursor(self, name=None):
        cursor = super()._cursor(name)
        if not self._has_search_path:
            self._has_search_path = self._setting_search_path = True
            cursor.execute("SET search_path = acme, public")
            self._setting_search_path = False
        return cursor
