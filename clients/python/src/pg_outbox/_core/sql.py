"""The statements that the library sends.

Each {} is a parameter, which travels as text. Clients convert other types in different ways, and applications
change those ways.
"""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Literal, NamedTuple, TypedDict
from uuid import UUID

from . import codec, telemetry

Id = str | int | UUID


class Statement(NamedTuple):
    sql: str
    values: Sequence[str] = ()

    def with_placeholders(self, style: str) -> str:
        """The style is that of a client, such as "%s", or "${}" where {} is the parameter's number."""
        numbers = range(1, len(self.values) + 1)
        return self.sql.format(*(f"CAST({style.format(number)} AS text)" for number in numbers))


class MessageOptions(TypedDict, total=False):
    """The options of outbox.put_message(). None is like leaving one out."""

    event_id: UUID | None
    headers: Mapping[str, str] | None
    aggregate_version: int | None


class Options(MessageOptions, total=False):
    """The options of outbox.enqueue(). None is like leaving one out."""

    subject: str | None
    occurred_at: datetime | None
    not_before: datetime | None
    """Holds the event back until this time. Later events of its aggregate wait behind it."""
    priority: int | None
    content_type: str | None
    dataschema: str | None
    on_conflict: Literal["error", "return"] | None


_TYPES = {
    "payload": "jsonb",
    "headers": "jsonb",
    "event_id": "uuid",
    "aggregate_version": "bigint",
    "occurred_at": "timestamptz",
    "not_before": "timestamptz",
    "priority": "integer",
}


def enqueue(aggregate_type: str, aggregate_id: Id, event_type: str, payload: object, options: Options) -> Statement:
    """Its result is the event's id."""
    _check_options(options, Options.__optional_keys__)
    return _call("enqueue", _event_arguments(aggregate_type, aggregate_id, event_type, payload, options))


def put_message(
    queue: str, aggregate_type: str, aggregate_id: Id, event_type: str, payload: object, options: MessageOptions
) -> Statement:
    """Its result is the event's id, or null if the queue has had the event."""
    _check_options(options, MessageOptions.__optional_keys__)
    arguments = _event_arguments(aggregate_type, aggregate_id, event_type, payload, options)
    return _call("put_message", {"queue": queue, **arguments})


def _check_options(options: Mapping[str, object], known: frozenset[str]) -> None:
    for name, value in options.items():
        if name not in known:
            raise TypeError(f"unexpected keyword argument {name!r}")
        if isinstance(value, datetime) and value.utcoffset() is None:
            raise ValueError(f"{name} needs a time zone")


def _event_arguments(
    aggregate_type: str, aggregate_id: Id, event_type: str, payload: object, options: MessageOptions
) -> dict[str, object]:
    names = {"aggregate_type": aggregate_type, "aggregate_id": aggregate_id, "event_type": event_type}
    for name, value in names.items():
        if value is None:
            raise ValueError(f"{name} is None. If it comes from a new row, save or flush that first.")
    headers = telemetry.with_trace(options.get("headers") or {})
    return {**names, **options, "payload": codec.write(payload), "headers": json.dumps(headers) if headers else None}


def _call(function: str, arguments: Mapping[str, object]) -> Statement:
    given = {name: value for name, value in arguments.items() if value is not None}
    named = ", ".join(f"{name} => {{}}::{_TYPES.get(name, 'text')}" for name in given)
    # For a member of an Enum that is also a str, str() would give the member's name.
    values = [str.__str__(value) if isinstance(value, str) else str(value) for value in given.values()]
    return Statement(f"SELECT outbox.{function}({named})::text", values)


# A COMMIT has to run the query of a held cursor, and this one fails. So only the library, which closes the cursor
# first, can commit. The CLOSE also fails in a failed transaction, and in any later one.
SEAL = "DECLARE outbox_seal CURSOR WITH HOLD FOR SELECT current_setting('a handler of outbox must not commit')"
UNSEAL = "CLOSE outbox_seal"

ALLOW_TESTING = "SET LOCAL outbox.queue_testing = on"

MAY_READ_EVENTS = Statement("SELECT has_table_privilege('outbox.events', 'SELECT')")
ENQUEUED_EVENTS = Statement("""
    SELECT to_json(e)::text
    FROM (SELECT position, event_id, event_type, aggregate_type, aggregate_id, aggregate_version, subject, headers,
              payload, payload_text, encode(payload_bytes, 'hex') AS payload_hex,
              extract(epoch FROM not_before) AS not_before
          FROM outbox.events
          WHERE created_at >= transaction_timestamp()) AS e
    ORDER BY e.position""")


def is_write(sql: str) -> bool:
    """It knows events, and the statements that an ORM writes with."""
    return sql.lstrip()[:6].upper() in ("INSERT", "UPDATE", "DELETE") or sql.startswith("SELECT outbox.enqueue(")


def _literal(text: str) -> str:
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def take(queue: str, event_ids: Sequence[str], lock_key: int, traceparent: str | None) -> str:
    """It has no parameters, so it can share a round trip with other statements.

    The server evaluates arguments from left to right, so the outer call gives the handler its own lock_timeout back.
    The advisory lock shows other sessions whether the transaction lasts, and who runs it, even behind a pooler.
    The trace goes to all events of the transaction, including those of captured tables.
    """
    calls = f"set_config('lock_timeout', '1000', true), pg_try_advisory_xact_lock({lock_key})"
    if len(event_ids) == 1:
        calls += f", outbox.take({_literal(queue)}, '{event_ids[0]}')"
    else:
        calls += f", outbox.take_many({_literal(queue)}, '{{{','.join(event_ids)}}}')"
    if traceparent:
        calls += f", set_config('outbox.traceparent', {_literal(traceparent)}, true)"
    return f"SELECT set_config('lock_timeout', current_setting('lock_timeout'), num_nulls({calls}) IS NOT NULL)"


def discard(queue: str, event_id: str) -> Statement:
    return Statement("SELECT outbox.take({}, {}::uuid)::text", [queue, event_id])


def _with_lock_timeout(milliseconds: int) -> str:
    """The sub-select makes it a condition that the server checks once, before it reads the first row."""
    return f"WHERE (SELECT set_config('lock_timeout', '{milliseconds}', true)) IS NOT NULL"


# In seconds. A batch's lease must also last while the batch is halved.
_LEASE = 10
BATCH_LEASE = 60


def receive(queue: str, count: int, *, as_batch: bool) -> Statement:
    """Its rows have the fields of a Message."""
    function, lease = ("receive_many", BATCH_LEASE) if as_batch else ("receive", _LEASE)
    sql = f"""
        SELECT event_id::text, event_type, aggregate_type, aggregate_id, aggregate_version, subject, attempt,
            coalesce(headers, jsonb_build_object())::text, payload::text,
            CASE WHEN payload IS NULL THEN encode(data, 'hex') END
        FROM outbox.{function}({{}}, {{}}::integer, '{lease} s')
        {_with_lock_timeout(1000)}"""
    return Statement(sql, [queue, str(count)])


def give_back(queue: str, rows: Sequence[Mapping[str, object]]) -> Statement:
    """The loop receives nothing during this call, and repeats it anyway, so the wait for a lock is short."""
    sql = f"""
        SELECT CASE
            WHEN snooze THEN outbox.snooze_message(queue, id, attempt, seconds * interval '1 s')
            WHEN NOT outbox.give_back(queue, id, attempt, error, seconds * interval '1 s') THEN false
            WHEN park THEN outbox.park_message(queue, id) END
        FROM {{}} AS queue,
            json_to_recordset({{}}::json)
                AS m (id uuid, attempt integer, error text, seconds float8, park boolean, snooze boolean)
        {_with_lock_timeout(200)}"""
    return Statement(sql, [queue, json.dumps(rows)])


# Whether a worker's functions exist, whether the role may call them, and the role as a literal.
# listen() is not among them, because a worker can poll. The catalog also answers a role that may not use the schema.
ACCESS = Statement("""
    SELECT count(oid) = count(*),
        has_schema_privilege('outbox', 'USAGE') AND bool_and(has_function_privilege(oid, 'EXECUTE')),
        quote_literal(current_user)
    FROM unnest(ARRAY['receive', 'receive_many', 'take', 'take_many', 'give_back', 'park_message', 'snooze_message'])
        AS needed
    LEFT JOIN pg_proc ON proname = needed AND pronamespace = 'outbox'::regnamespace""")

MAY_LISTEN = Statement("SELECT has_function_privilege('outbox.listen(text, bigint)', 'EXECUTE')")

IS_READ_COMMITTED = Statement("SELECT current_setting('default_transaction_isolation') = 'read committed'")

# The first column says whether connections are limited. The others tell the server, the database and the role.
LIMIT_AND_PLACE = Statement("""
    SELECT greatest(rolconnlimit, datconnlimit) >= 0, extract(epoch FROM pg_postmaster_start_time())::text,
        current_setting('port'), datname::text, current_user::text
    FROM pg_roles, pg_database
    WHERE rolname = session_user AND datname = current_database()""")


def listen(queue: str, pid: int) -> Statement:
    return Statement("SELECT outbox.listen({}, {}::bigint)", [queue, str(pid)])


def _of_lock_holders(column: str, lock_keys: Sequence[int]) -> Statement:
    sql = f"""
        SELECT {column}
        FROM (SELECT pid, classid::bigint << 32 | objid::bigint AS key FROM pg_locks
              WHERE locktype = 'advisory' AND objsubid = 1 AND granted
                AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) AS held
        WHERE key = ANY (string_to_array({{}}, ',')::bigint[])"""
    return Statement(sql, [",".join(map(str, lock_keys))])


def lasting_transactions(lock_keys: Sequence[int]) -> Statement:
    """Its rows have the keys that are still locked."""
    return _of_lock_holders("key", lock_keys)


def end_sessions(lock_keys: Sequence[int]) -> Statement:
    return _of_lock_holders("pg_terminate_backend(pid)", lock_keys)
