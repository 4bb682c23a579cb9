-- Events are inserted directly: tables that got triggers or row security are refused; constraints and indexes are kept.
\getenv srcdir PG_ABS_SRCDIR
\set ECHO none
\i :srcdir/test/sql/regress/begin.psql
\set ECHO all

CREATE FUNCTION pg_temp.nothing() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
BEGIN;
DO $$ BEGIN FOR i IN 0..7 LOOP EXECUTE format('CREATE TRIGGER t BEFORE INSERT ON outbox.log_%s FOR EACH ROW EXECUTE FUNCTION pg_temp.nothing()', i); END LOOP; END $$;
SELECT regexp_replace(pg_temp.attempt($$SELECT outbox.enqueue('plain', '1', 'e', '{}')$$), 'log_\d', 'log_N');
ROLLBACK;
BEGIN;
DO $$ BEGIN FOR i IN 0..7 LOOP EXECUTE format('ALTER TABLE outbox.log_%s ENABLE ROW LEVEL SECURITY', i); END LOOP; END $$;
SELECT regexp_replace(pg_temp.attempt($$SELECT outbox.enqueue('plain', '1', 'e', '{}')$$), 'log_\d', 'log_N');
ROLLBACK;
BEGIN;
DO $$ BEGIN FOR i IN 0..7 LOOP EXECUTE format('ALTER TABLE outbox.log_%s ADD CHECK (aggregate_id <> ''bad'')', i); END LOOP; END $$;
SELECT left(pg_temp.attempt($$SELECT outbox.enqueue('plain', 'bad', 'e', '{}')$$), 5) AS state;
SELECT outbox.enqueue('plain', 'good', 'e', '{}') IS NOT NULL AS ok;
ROLLBACK;
SELECT outbox.enqueue('plain', 'bad', 'e', '{}') IS NOT NULL AS ok;

-- how four events fare after a statement was run for each child
CREATE FUNCTION pg_temp.states(statement text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    FOR i IN 0..7 LOOP
        EXECUTE format('TRUNCATE %1$s; ' || statement, 'outbox.log_' || i);
    END LOOP;
    RAISE '%', (SELECT string_agg(left(pg_temp.attempt(format($q$SELECT outbox.enqueue('plain', %L, 'e', '{}', subject => %L)$q$, id, subject)), 5), ' ')
                FROM (VALUES ('a', 's'), ('a', 't'), ('A', 's'), ('b', NULL)) v (id, subject));
EXCEPTION WHEN raise_exception THEN
    RETURN SQLERRM;
END $$;
SELECT statement, pg_temp.states(statement) FROM unnest(ARRAY[
    'ALTER TABLE %1$s ALTER subject SET NOT NULL',
    'CREATE UNIQUE INDEX ON %1$s (aggregate_id)',
    'CREATE UNIQUE INDEX ON %1$s (lower(aggregate_id))',
    'CREATE UNIQUE INDEX ON %1$s (aggregate_type, subject)',
    'CREATE UNIQUE INDEX ON %1$s (aggregate_type) WHERE subject = ''s''',
    'ALTER TABLE %1$s ADD EXCLUDE (aggregate_id WITH =)']) statement;
