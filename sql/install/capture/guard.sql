-- ----------------------------------------------------------------- guard

-- Runs as its caller.
CREATE FUNCTION outbox.guard(
    target regclass, aggregate_type text DEFAULT NULL, aggregate_id text[] DEFAULT NULL,
    event text DEFAULT 'aggregate', on_missing text DEFAULT 'error', exempt_roles name[] DEFAULT NULL)
RETURNS void LANGUAGE plpgsql VOLATILE PARALLEL UNSAFE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    type    text := coalesce(aggregate_type, (SELECT c.relname FROM pg_class c WHERE c.oid = target));
    key     text[] := outbox.rule_check(target, type, aggregate_id, NULL);
    rule_id bigint;
    unknown name;
BEGIN
    IF event IS NULL OR event NOT IN ('aggregate', 'any') OR on_missing IS NULL OR on_missing NOT IN ('error', 'warning') THEN
        RAISE EXCEPTION 'an argument has none of its values' USING ERRCODE = 'invalid_parameter_value',
            HINT = 'event is aggregate or any, on_missing is error or warning.';
    END IF;
    SELECT r INTO unknown FROM unnest(exempt_roles) r WHERE to_regrole(quote_ident(r)) IS NULL LIMIT 1;
    IF unknown IS NOT NULL THEN
        RAISE EXCEPTION 'role "%" does not exist', unknown USING ERRCODE = 'undefined_object';
    END IF;
    rule_id := outbox.rule_save('guard', target, 'main', jsonb_build_object(
        'aggregate_type', type, 'key_columns', key, 'any_event', event = 'any', 'warns', on_missing = 'warning', 'exempt_roles', exempt_roles));
    EXECUTE format('CREATE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION outbox.guard_row(%L)',
                   outbox.rule_trigger_prefix('guard', rule_id) || 'row', target, rule_id);
END $$;
COMMENT ON FUNCTION outbox.guard IS
'refuses transactions that change the table without enqueuing an event (SQLSTATE 23000). A second call replaces
the first. See docs/capture.md.

- `aggregate_type` and `aggregate_id` work as for outbox.capture(). If a key column is dropped, any event is accepted.
- `event => ''any''` accepts an event of any aggregate.
- `on_missing => ''warning''` warns instead of failing.
- `exempt_roles` exempts these roles and their members.

Updates that change nothing, replicated rows and sessions with `outbox.guard = off` need no event. A change that a capture''s condition skips still needs one.
An update of the key needs an event for the old or the new aggregate, and for both if the row changes partitions. TRUNCATE needs an event with the id `*`';
CALL outbox.fix_settings('outbox.guard');

CREATE FUNCTION outbox.unguard(target regclass)
RETURNS boolean LANGUAGE sql VOLATILE PARALLEL UNSAFE
AS $$SELECT outbox.rule_save('guard', $1, 'main', NULL) OPERATOR(pg_catalog.>) 0$$;
COMMENT ON FUNCTION outbox.unguard(regclass) IS
'ends a guard and drops its triggers. Returns false if there was none';

CREATE VIEW outbox.guards WITH (security_barrier) AS
SELECT r.target AS guarded, s.aggregate_type, s.key_columns AS aggregate_id,
       CASE WHEN s.any_event THEN 'any' ELSE 'aggregate' END AS event,
       CASE WHEN s.warns THEN 'warning' ELSE 'error' END AS on_missing, s.exempt_roles,
       outbox.rule_state('guard', r.id, r.target, 2) AS state, r.id
FROM outbox.rules r JOIN pg_catalog.pg_class c ON c.oid = r.target,
     pg_catalog.jsonb_populate_record(NULL::outbox.guard_settings, r.definition) s
WHERE r.kind = 'guard' AND ((SELECT outbox.may_read_all('guards')) OR pg_catalog.pg_has_role(c.relowner, 'USAGE'))
OFFSET 0;
COMMENT ON VIEW outbox.guards IS
'the guarded tables. A producer sees its own';
COMMENT ON COLUMN outbox.guards.guarded IS 'the guarded table';
COMMENT ON COLUMN outbox.guards.aggregate_type IS 'the aggregate type of the expected events';
COMMENT ON COLUMN outbox.guards.aggregate_id IS 'the columns that form the aggregate id';
COMMENT ON COLUMN outbox.guards.event IS
'which event satisfies the guard: aggregate (one of the row''s aggregate) or any';
COMMENT ON COLUMN outbox.guards.on_missing IS 'what a change without an event raises: error or warning';
COMMENT ON COLUMN outbox.guards.exempt_roles IS 'roles whose changes need no event';
COMMENT ON COLUMN outbox.guards.state IS
'as in outbox.captures';
COMMENT ON COLUMN outbox.guards.id IS 'the number by which the triggers refer to the guard; a copy has the same';

INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{guard, unguard}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'guards');
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'guards',
    '{guarded, aggregate_type, aggregate_id, event, on_missing, exempt_roles, state, id}', '1.2.0');
