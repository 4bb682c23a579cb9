"""Enqueues with psycopg 3, and prints a long number as a handler gets it."""
import psycopg
from psycopg.types.json import Json

ENQUEUE = "SELECT outbox.enqueue('driver', %s, 'kept', {})"

with psycopg.connect() as db:
    db.execute(ENQUEUE.format("%s"), ["psycopg", Json({"n": 1})])
    db.execute(ENQUEUE.format("%s::text::jsonb"), ["psycopg", '{"n": 2}'])
    for payload, text in db.execute(
            "SELECT p, p ->> 'total' FROM CAST(%s AS jsonb) p",
            ['{"total": 1234567890123456.78}']):
        print(payload["total"], text)
