-- --------------------------------------------- INSERT as a way to enqueue

CREATE FUNCTION outbox.events_insert() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_events_insert';
CREATE FUNCTION outbox.events_refuse() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_events_refuse';
COMMENT ON FUNCTION outbox.events_insert() IS 'trigger of outbox.events: an INSERT enqueues';
COMMENT ON FUNCTION outbox.events_refuse() IS 'trigger of outbox.events: refuses UPDATE and DELETE';
CREATE TRIGGER insert_enqueues INSTEAD OF INSERT ON outbox.events FOR EACH ROW EXECUTE FUNCTION outbox.events_insert();
CREATE TRIGGER refuse INSTEAD OF UPDATE OR DELETE ON outbox.events FOR EACH ROW EXECUTE FUNCTION outbox.events_refuse();

-- -------------------------------------------------- outbox.events for ORMs

-- A producer's statement that lacks SELECT on outbox.events is given this view instead: see src/control/events_view.c.
-- Only conditions on position and event_id reach the log and its indexes. The LIMIT keeps all others away from the
-- rows of other roles. A name alone may have belonged to a dropped role, and an oid alone to a role of another server.
CREATE VIEW outbox.inserted_events WITH (security_barrier = on) AS
SELECT l.position, l.event_id, e.aggregate_type, e.aggregate_id, e.event_type, e.subject, e.payload, e.payload_text,
       e.payload_bytes, e.headers, e.occurred_at, e.created_at, e.priority, e.not_before, e.content_type, e.dataschema,
       e.aggregate_version, e.publish_state, e.published_at, e.attempts, e.next_attempt_at, e.last_error, e.agg_key
FROM outbox.log l,
     LATERAL (SELECT * FROM outbox.events v WHERE v.position = l.position AND v.event_id = l.event_id LIMIT 1) e
WHERE l.inserted_by = CURRENT_USER::text COLLATE "default"
  AND coalesce(l.inserted_by_oid = (SELECT r.oid FROM pg_catalog.pg_roles r WHERE r.rolname = CURRENT_USER), true)
  AND (SELECT outbox.snapshot_is_complete());
COMMENT ON VIEW outbox.inserted_events IS
'for producers: the events that the current role has inserted into this view or outbox.events';
CALL outbox.copy_comments('outbox.events', 'outbox.inserted_events');
CREATE TRIGGER insert_enqueues INSTEAD OF INSERT ON outbox.inserted_events FOR EACH ROW EXECUTE FUNCTION outbox.events_insert();
CREATE TRIGGER refuse INSTEAD OF UPDATE OR DELETE ON outbox.inserted_events FOR EACH ROW EXECUTE FUNCTION outbox.events_refuse();

INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'producer', unnest('{SELECT, INSERT}'::text[]), 'inserted_events', '1.1.0';
