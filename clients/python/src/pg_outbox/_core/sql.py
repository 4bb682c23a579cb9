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

    def with_literals(self) -> str:
        """A text without parameters can share a round trip with other statements."""
        return self.sql.format(*map(_literal, self.values))


def _literal(text: str) -> str:
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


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


# Without this, the COMMIT after begin_attempt() fails. It fails itself in a failed transaction, and in any later one.
UNSEAL = "CLOSE outbox_seal"

# A session's advisory locks outlast a rollback, and end only some time after its connection is closed.
UNLOCK = "SELECT pg_catalog.pg_advisory_unlock_all()"

# The chain keeps a pooler from giving the session away before its locks have ended.
ROLL_BACK_AND_UNLOCK = f"ROLLBACK AND CHAIN; {UNLOCK}"


def function_sources(after_oid: str, count: int) -> Statement:
    """Its rows have the oid and the name of one of the next functions, and code that it runs.

    The escapes keep the bytes of any encoding readable. A body in standard SQL is stored as a tree, and
    pg_get_function_sqlbody() would lock its tables. So such a body gets a row for each function and table in that tree,
    except for a set_config() whose last argument is the constant true.
    """
    sql = """
        WITH functions AS (
            SELECT p.oid, proname::text, prosrc, regexp_replace(prosqlbody::text,
                ':funcid ' || 'pg_catalog.set_config(text, text, boolean)'::regprocedure::oid
                    || ' [^(]*[(][^()]*:constvalue 1 [[] 1[ 0]*].[)]', '', 'g') AS tree
            FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace JOIN pg_language l ON l.oid = prolang
            WHERE nspname NOT IN ('pg_catalog', 'information_schema', 'outbox') AND lanname NOT IN ('c', 'internal')
                AND p.oid > {}::oid
            ORDER BY p.oid LIMIT {}::integer)
        SELECT oid::text, proname, encode(convert_to(prosrc, getdatabaseencoding()), 'escape') FROM functions
        UNION ALL
        SELECT f.oid::text, f.proname, coalesce(CASE reference[1]
            WHEN 'funcid' THEN (SELECT p.proname || '()' FROM pg_proc p WHERE p.oid = reference[2]::oid)
            ELSE (SELECT c.relname::text FROM pg_class c WHERE c.oid = reference[2]::oid) END, '')
        FROM functions f, regexp_matches(tree, '(funcid|relid) ([0-9]+)', 'g') AS reference"""
    return Statement(sql, [after_oid, str(count)])


# Its rows have the name of a table, and that of a trigger's function.
TRIGGERS = Statement("""
    SELECT DISTINCT relname::text, proname::text
    FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid JOIN pg_proc p ON p.oid = tgfoid
    WHERE NOT tgisinternal""")

BACKEND_PID = Statement("SELECT pg_backend_pid()")

ALLOW_TESTING = Statement("SET LOCAL outbox.queue_testing = on")

ENQUEUED_EVENTS = Statement("""
    SELECT to_json(e)::text
    FROM (SELECT event_id, event_type, aggregate_type, aggregate_id, aggregate_version, subject, headers, payload,
              payload_text, encode(payload_bytes, 'hex') AS payload_hex, extract(epoch FROM not_before) AS not_before
          FROM outbox.enqueued_events()) AS e""")


def is_write(sql: str) -> bool:
    """It knows events, and the statements that an ORM writes with."""
    return sql.lstrip()[:6].upper() in ("INSERT", "UPDATE", "DELETE") or sql.startswith("SELECT outbox.enqueue(")


def begin_attempt(queue: str, event_ids: Sequence[str], key: int, traceparent: str | None) -> Statement:
    """It takes the messages, and seals the transaction. The key names that transaction to other sessions."""
    sql = "SELECT outbox.begin_attempt({}, {}::uuid[], {}::bigint, {}, true)"
    return Statement(sql, [queue, _array_of(event_ids), str(key), traceparent or ""])


def discard(queue: str, event_id: str) -> Statement:
    return Statement("SELECT outbox.take({}, {}::uuid)::text", [queue, event_id])


# In seconds. A batch's lease must also last while the batch is halved.
_LEASE = 10
BATCH_LEASE = 60


def receive(queue: str, count: int, *, as_batch: bool) -> Statement:
    """Its rows have the fields of a Message. The server checks the condition once, before it calls the function."""
    function, lease = ("receive_many", BATCH_LEASE) if as_batch else ("receive", _LEASE)
    sql = f"""
        SELECT event_id::text, event_type, aggregate_type, aggregate_id, aggregate_version, subject, attempt,
            coalesce(headers, jsonb_build_object())::text, payload::text,
            CASE WHEN payload IS NULL THEN encode(data, 'hex') END
        FROM outbox.{function}({{}}, {{}}::integer, '{lease} s')
        WHERE (SELECT set_config('lock_timeout', '1s', true)) IS NOT NULL"""
    return Statement(sql, [queue, str(count)])


def give_back_many(queue: str, messages: Sequence[Mapping[str, object]]) -> Statement:
    """json.dumps() escapes all beyond ASCII, so the server can replace what its encoding lacks."""
    return Statement("SELECT outbox.give_back_many({}, {})", [queue, json.dumps(messages)])


# It fails if the database is too old for a worker, or if the role may not call all functions of one.
MAY_LISTEN = Statement("SELECT outbox.may_listen()")

ROLE_AS_LITERAL = Statement("SELECT quote_literal(current_user)")

IS_READ_COMMITTED = Statement("SELECT current_setting('default_transaction_isolation') = 'read committed'")

# It tells the server, the database and the role.
PLACE = Statement("""
    SELECT extract(epoch FROM pg_postmaster_start_time())::text, current_setting('port'), current_database()::text,
        current_user::text""")


def listen(queue: str, pid: int) -> Statement:
    """Its result is the channel, or null. A read-only session may be on a server that gets no more messages."""
    sql = "SELECT CASE WHEN current_setting('transaction_read_only') = 'off' THEN outbox.listen({}, {}::bigint) END"
    return Statement(sql, [queue, str(pid)])


def running_attempts(keys: Sequence[int]) -> Statement:
    """Its rows have the keys of the transactions that last."""
    return Statement("SELECT attempt_key FROM outbox.running_attempts({}::bigint[])", [_array_of(keys)])


def terminate_attempts(keys: Sequence[int]) -> Statement:
    return Statement("SELECT outbox.terminate_attempts({}::bigint[])", [_array_of(keys)])


def _array_of(items: Sequence[object]) -> str:
    return "{" + ",".join(map(str, items)) + "}"
