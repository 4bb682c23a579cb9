"""A queue whose messages a test puts into each state, as a superuser. A message is named "AGGREGATE EVENT_TYPE"."""

import os

import psycopg
from psycopg.types.json import Jsonb


class Queue:
    def __init__(self, name, *, role="app", database=None):
        self.name, self.database = name, database or os.environ["PGDATABASE"]
        self.connection = self.connect(autocommit=True)
        self.sql("SELECT outbox.subscribe_queue('OUTBOX', %s, role => %s)", name, role)

    def connect(self, **options):
        return psycopg.connect(dbname=self.database, user="postgres", **options)

    def sql(self, query, *values):
        cursor = self.connection.execute(query, values or None)
        return cursor.fetchall() if cursor.description else None

    def drop(self):
        self.sql("SELECT outbox.unsubscribe('OUTBOX', %s, forget => true)", self.name)
        self.connection.close()

    def put(self, aggregate, event_type="placed", payload=None):
        query = "SELECT outbox.put_message(%s, 'order', %s, %s, %s, headers => '{\"tenant\": \"acme\"}')"
        return self.sql(query, self.name, aggregate, event_type, Jsonb(payload or {"total": "99.50"}))[0][0]

    def failing(self, aggregate, error="no such customer", payload=None):
        event_id = self.put(aggregate, payload=payload)
        self.fail_next(error)
        return event_id

    def fail_next(self, error="no such customer"):
        self._end_attempt("give_back(%s, event_id, attempt, %s, '1 h')", error)

    def snoozed(self, aggregate):
        self.put(aggregate)
        self._end_attempt("snooze_message(%s, event_id, attempt, '1 h')")

    def parked(self, aggregate, *followers):
        self.sql("SELECT outbox.park_message(%s, %s)", self.name, self.failing(aggregate))
        for event_type in followers:
            self.put(aggregate, event_type)

    def pause(self):
        self.sql("SELECT outbox.pause_subscription('OUTBOX', %s)", self.name)

    def resume(self):
        self.sql("SELECT outbox.resume_subscription('OUTBOX', %s)", self.name)

    def _end_attempt(self, call, *values):
        assert self.sql(f"SELECT outbox.{call} FROM outbox.receive(%s)", self.name, *values, self.name) == [(True,)]

    def handle_all(self):
        """Handles what is due, and returns the names in that order."""
        handled = []
        while rows := self.sql("SELECT event_id, aggregate_id || ' ' || event_type FROM outbox.receive(%s)", self.name):
            self.sql("SELECT outbox.take(%s, %s)", self.name, rows[0][0])
            handled.append(rows[0][1])
        return handled

    def listed_in(self, view):
        query = f"SELECT aggregate_id || ' ' || event_type FROM outbox.{view} WHERE durable = %s ORDER BY id"
        return [name for (name,) in self.sql(query, self.name)]
