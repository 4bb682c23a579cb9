-- ---------------------------------------------------------------- enqueue

CREATE FUNCTION outbox.enqueue(
    aggregate_type text, aggregate_id text, event_type text, payload jsonb,
    headers jsonb DEFAULT NULL, subject text DEFAULT NULL, event_id uuid DEFAULT NULL,
    occurred_at timestamptz DEFAULT NULL, priority integer DEFAULT 0, not_before timestamptz DEFAULT NULL,
    content_type text DEFAULT NULL, dataschema text DEFAULT NULL, aggregate_version bigint DEFAULT NULL,
    on_conflict text DEFAULT 'error')
RETURNS uuid LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_enqueue';
COMMENT ON FUNCTION outbox.enqueue IS
'adds an event to the current transaction and returns its event_id; the payload arrives as the canonical text of the jsonb value';

CREATE FUNCTION outbox.enqueue_text(
    aggregate_type text, aggregate_id text, event_type text, payload text,
    headers jsonb DEFAULT NULL, subject text DEFAULT NULL, event_id uuid DEFAULT NULL,
    occurred_at timestamptz DEFAULT NULL, priority integer DEFAULT 0, not_before timestamptz DEFAULT NULL,
    content_type text DEFAULT NULL, dataschema text DEFAULT NULL, aggregate_version bigint DEFAULT NULL,
    on_conflict text DEFAULT 'error')
RETURNS uuid LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_enqueue_text';
COMMENT ON FUNCTION outbox.enqueue_text IS
'like outbox.enqueue, with a text payload that arrives byte for byte (content_type application/json unless given)';

CREATE FUNCTION outbox.enqueue_bytes(
    aggregate_type text, aggregate_id text, event_type text, payload bytea,
    headers jsonb DEFAULT NULL, subject text DEFAULT NULL, event_id uuid DEFAULT NULL,
    occurred_at timestamptz DEFAULT NULL, priority integer DEFAULT 0, not_before timestamptz DEFAULT NULL,
    content_type text DEFAULT NULL, dataschema text DEFAULT NULL, aggregate_version bigint DEFAULT NULL,
    on_conflict text DEFAULT 'error')
RETURNS uuid LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_enqueue_bytes';
COMMENT ON FUNCTION outbox.enqueue_bytes IS
'like outbox.enqueue, with a bytea payload that arrives byte for byte (content_type application/octet-stream unless given)';

CREATE FUNCTION outbox.enqueue_many(
    aggregate_type text[], aggregate_id text[], event_type text[], payload jsonb[],
    headers jsonb[] DEFAULT NULL, subject text[] DEFAULT NULL, event_id uuid[] DEFAULT NULL,
    occurred_at timestamptz[] DEFAULT NULL, priority integer[] DEFAULT NULL, not_before timestamptz[] DEFAULT NULL,
    content_type text[] DEFAULT NULL, dataschema text[] DEFAULT NULL, aggregate_version bigint[] DEFAULT NULL,
    on_conflict text DEFAULT 'error')
RETURNS uuid[] LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_enqueue_many';
COMMENT ON FUNCTION outbox.enqueue_many IS
'adds one event for each array element, in array order, and returns their ids. An array with one element applies to all events';

INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{enqueue, enqueue_text, enqueue_bytes, enqueue_many}'::name[]);
