"""Reads the messages from those views of outbox that the database's role may read."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router, transaction
from django.db.models import QuerySet
from django.db.models.sql.datastructures import BaseTable

from .._core import admin_sql
from .._core.admin_sql import FAILING_VIEWS, PARKED_VIEWS, SUBSCRIPTIONS_VIEW
from .models import Message

TEXT_LIMIT = 10_000


class Content(NamedTuple):
    """The start and the whole length of each part of a message."""

    headers: str | None
    headers_length: int
    payload: str | None
    payload_length: int
    data: bytes | None
    data_length: int


def databases() -> list[str]:
    """Returns the aliases with queues. A replica would still list a message after an action, so none is the default."""
    aliases = getattr(settings, "OUTBOX_ADMIN_DATABASES", None)
    if aliases is None:
        return [router.db_for_write(Message)]
    if not isinstance(aliases, list | tuple) or not aliases or any(alias not in connections for alias in aliases):
        raise ImproperlyConfigured(f"OUTBOX_ADMIN_DATABASES must be a list of aliases in DATABASES, not {aliases!r}")
    return list(aliases)


class Reader:
    """What the role of one database may read, as of now."""

    def __init__(self, database: str) -> None:
        self.database = database
        self._connection = connections[database]
        self._has_payloads: dict[str, bool] = {}
        if self._connection.vendor == "postgresql":
            with self._connection.cursor() as cursor:
                cursor.execute(admin_sql.READABLE_VIEWS, [[*FAILING_VIEWS, *PARKED_VIEWS, SUBSCRIPTIONS_VIEW]])
                self._has_payloads = dict(cursor.fetchall())
        readable = ([view for view in pair if view in self._has_payloads] for pair in (FAILING_VIEWS, PARKED_VIEWS))
        self.views = [views[0] for views in readable if views]

    @property
    def may_read_all_texts(self) -> bool:
        return all(self._has_payloads[view] for view in self.views)

    @property
    def sees_all_queues(self) -> bool:
        return self.views == [FAILING_VIEWS[0], PARKED_VIEWS[0]]

    def messages(self) -> Any:
        """Returns a QuerySet. Evaluate it inside by_index()."""
        messages = QuerySet(Message, using=self.database)
        if not self.views:
            return messages.none()
        sql = admin_sql.messages(self.views, sees_pauses=SUBSCRIPTIONS_VIEW in self._has_payloads)
        messages.query.join(_Subquery(Message._meta.db_table, None, sql, [self.database]))
        return messages

    def content(self, number: int) -> Content | None:
        """Returns None if the role may not read this message's payload, or if the message has gone."""
        with self.by_index(), self._connection.cursor() as cursor:
            for view in (view for view, has_payloads in self._has_payloads.items() if has_payloads):
                cursor.execute(admin_sql.content(view), {"number": number, "limit": TEXT_LIMIT})
                if row := cursor.fetchone():
                    return Content(*row)
        return None

    @contextmanager
    def by_index(self) -> Iterator[None]:
        """The block must only read. It is rolled back, so that its settings do not last with ATOMIC_REQUESTS."""
        with transaction.atomic(self.database):
            if self.views:
                with self._connection.cursor() as cursor:
                    cursor.execute(admin_sql.PLAN_BY_INDEX)
            yield
            transaction.set_rollback(True, self.database)


class _Subquery(BaseTable):
    """Stands for the model's table in a query, so that the admin can filter, search, sort and count as usual."""

    def __init__(self, table_name: str, alias: str | None, sql: str, values: list[str]) -> None:
        super().__init__(table_name, alias)
        self._sql, self._values = sql, values

    def as_sql(self, compiler: Any, connection: Any) -> tuple[str, list[str]]:
        return f"({self._sql}) {connection.ops.quote_name(self.table_alias)}", self._values
