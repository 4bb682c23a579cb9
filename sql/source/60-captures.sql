-- -------------------------------------------------- the list of captures

-- A capture is two triggers and a generated function, which belong to the table's owner. Its definition is a JSON
-- object in the triggers' argument. That has only names, so it survives a dump and goes away with its table.
-- No function that reads an application's table runs with the rights of the kit's owner.

-- Anybody can write such an argument by hand, and no mistake may break the view for everybody.
CREATE OR REPLACE FUNCTION outbox.source_capture_definition(arguments bytea) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    definition jsonb;
BEGIN
    definition := convert_from(rtrim(arguments, decode('00', 'hex')), getdatabaseencoding());
    PERFORM FROM jsonb_to_record(definition) d (id bigint, aggregate_id text[], columns text[], row_key text[]);
    RETURN definition;
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    RETURN NULL;
END $$;
COMMENT ON FUNCTION outbox.source_capture_definition IS 'the definition in a trigger''s argument; null if it has none';

-- Replacing a view would wait for each open transaction that has read it. So views and tables are created only once.
DO $$
BEGIN
    IF to_regclass('outbox.source_capture') IS NOT NULL THEN
        RETURN;
    END IF;

    CREATE VIEW outbox.source_capture AS
    WITH found AS (
        SELECT t.tgrelid, t.tgfoid, outbox.source_capture_definition(t.tgargs) AS definition,
               array_agg(t.oid ORDER BY t.oid) AS triggers, array_agg(t.tgenabled) AS modes
        FROM pg_trigger t
        WHERE t.tgname ~ '^outbox_capture_[0-9]+_(row|truncate)$' AND t.tgnargs = 1 AND t.tgparentid = 0
        GROUP BY t.tgrelid, t.tgfoid, t.tgargs)
    SELECT c.oid::regclass AS captured, d.*, f.definition, f.triggers, f.tgfoid AS function,
           CASE WHEN cardinality(f.triggers) < 2 THEN 'triggers missing'
                WHEN 'R' = ANY (f.modes) THEN 'replica only'
                -- This also finds the triggers of partitions.
                WHEN f.tgfoid IN (SELECT t.tgfoid FROM pg_trigger t WHERE t.tgenabled IN ('D', 'R')) THEN 'disabled'
                WHEN p.proowner <> c.relowner THEN 'owner changed'
                WHEN NOT has_function_privilege(c.relowner, 'outbox.source_enqueue_json'::regproc, 'EXECUTE')
                    THEN 'owner is no producer'
                WHEN c.relrowsecurity AND c.relforcerowsecurity THEN 'row security forced'
                WHEN c.relispartition THEN 'attached as a partition'
                WHEN NOT d.row_key <@ ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = c.oid)
                    THEN 'key column missing'
                WHEN 'A' = ALL (f.modes) THEN 'enabled always'
                ELSE 'enabled' END AS state
    FROM found f
    JOIN pg_class c ON c.oid = f.tgrelid AND c.relpersistence <> 't'
    JOIN pg_proc p ON p.oid = f.tgfoid,
    jsonb_to_record(f.definition) d (
        id bigint, name text, aggregate_type text, aggregate_id text[], columns text[], row_key text[],
        insert_event text, update_event text, delete_event text, truncate_event text)
    WHERE d.name IS NOT NULL
      AND (pg_has_role(c.relowner, 'USAGE') OR has_function_privilege('outbox.health()'::text, 'EXECUTE'));

    CREATE VIEW outbox.captures AS
    SELECT captured, name, aggregate_type, aggregate_id, insert_event, update_event, delete_event, truncate_event,
           columns, CASE WHEN truncate_event IS NULL THEN 'error' ELSE 'event' END AS on_truncate, state, id
    FROM outbox.source_capture;

    -- Nothing adds rows to it. Those that a database has stay until a backfill has sent the missed changes.
    CREATE TABLE outbox.source_gap (
        id       uuid     PRIMARY KEY DEFAULT gen_random_uuid(),
        captured regclass NOT NULL,
        name     text     NOT NULL
    );

    CREATE VIEW outbox.source_own_gap WITH (security_barrier) AS
    SELECT g.captured, g.name
    FROM outbox.source_gap g
    WHERE EXISTS (SELECT FROM pg_class c WHERE c.oid = g.captured AND pg_has_role(c.relowner, 'USAGE'))
       OR EXISTS (SELECT FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
                  WHERE t.tgrelid = g.captured AND t.tgname ~ '^outbox_capture_' AND pg_has_role(p.proowner, 'USAGE'))
    WITH CHECK OPTION;
END $$;
COMMENT ON VIEW outbox.source_capture IS 'outbox.captures, with the triggers and the function of each capture';
COMMENT ON VIEW outbox.captures IS 'the captures and their states. A producer sees those of its own tables';
COMMENT ON TABLE outbox.source_gap IS 'the captures that have missed a change since their last backfill';
COMMENT ON VIEW outbox.source_own_gap IS 'the rows of outbox.source_gap that the current role may change';

INSERT INTO outbox.privileges VALUES
    ('producer', 'EXECUTE', 'source_capture_definition'),
    ('producer', 'SELECT', 'source_capture'),
    ('producer', 'SELECT', 'captures'),
    ('producer', 'SELECT', 'source_own_gap'),
    ('producer', 'INSERT', 'source_own_gap'),
    ('producer', 'DELETE', 'source_own_gap'),
    ('monitor', 'EXECUTE', 'source_capture_definition'),
    ('monitor', 'SELECT', 'captures');
