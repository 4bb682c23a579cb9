-- -------------------------------------------- relays outside the server

CREATE FUNCTION outbox.claim(
    max_events integer DEFAULT 100, wait interval DEFAULT '0',
    OUT "position" bigint, OUT event_id uuid, OUT aggregate_type text, OUT aggregate_id text, OUT event_type text,
    OUT subject text, OUT headers jsonb, OUT payload bytea, OUT attempts integer)
RETURNS SETOF record LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET row_security = off AS 'MODULE_PATHNAME', 'outbox_claim';
COMMENT ON FUNCTION outbox.claim IS
'hands this session events to publish, at most one for each aggregate. See docs/reference/outside-relays.md';

CREATE FUNCTION outbox.settle(positions bigint[]) RETURNS integer LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET row_security = off AS 'MODULE_PATHNAME', 'outbox_settle';
COMMENT ON FUNCTION outbox.settle(bigint[]) IS
'records claimed events as published, and returns their number. It ignores positions that this session has not claimed';

CREATE FUNCTION outbox.fail("position" bigint, error text, code integer DEFAULT 0, permanent boolean DEFAULT false, counts boolean DEFAULT true)
RETURNS boolean LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET row_security = off AS 'MODULE_PATHNAME', 'outbox_fail';
COMMENT ON FUNCTION outbox.fail IS
'records that a claimed event could not be published, and returns false if this session has not claimed it.
The event is retried with back-off, and becomes a dead letter after outbox.max_attempts.

- `permanent` makes it a dead letter at once.
- `counts => false` says that the broker is at fault, so no attempt is used';

CREATE FUNCTION outbox.renew() RETURNS timestamptz LANGUAGE c VOLATILE PARALLEL UNSAFE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET row_security = off AS 'MODULE_PATHNAME', 'outbox_renew';
COMMENT ON FUNCTION outbox.renew() IS
'renews this session''s lease and returns the time at which it ends. It fails if the lease, and with it every claimed event, was lost';

CREATE FUNCTION outbox.release() RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET row_security = off AS 'MODULE_PATHNAME', 'outbox_release';
COMMENT ON FUNCTION outbox.release() IS
'gives up this session''s share of the aggregates and its claimed events. The end of the session does the same';

CREATE FUNCTION outbox.error_counts(OUT class text, OUT count bigint)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_error_counts';
COMMENT ON FUNCTION outbox.error_counts() IS
'counts the failed attempts to publish in this database since the server started, by class of error (see docs/delivery.md)';

INSERT INTO outbox.privileges SELECT 'relay', 'EXECUTE', unnest('{claim, settle, fail, renew, release}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'error_counts');
