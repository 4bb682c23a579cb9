-- A row of the ledger names positions of its own bucket, and its bitmap has a bit for each of them.
\getenv srcdir PG_ABS_SRCDIR
\set ECHO none
\i :srcdir/test/sql/regress/begin.psql
\set ECHO all

CREATE FUNCTION pg_temp.try(lo integer, hi integer, bits bytea, bucket bigint DEFAULT 1000000) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO outbox.ledger_0 (bucket, settled_at, epoch, relay, lo, hi, bits) VALUES (bucket, now(), 1, 0, lo, hi, bits);
    PERFORM outbox.settled_at(1000000 * 1024);
    RAISE SQLSTATE 'OK000';
EXCEPTION WHEN OTHERS THEN
    RETURN SQLSTATE;
END $$;
CREATE TEMPORARY TABLE ledger_rows (what text, lo integer, hi integer, bits bytea);
INSERT INTO ledger_rows VALUES
    ('a whole bucket', 0, 1023, NULL), ('nine bits in two bytes', 1015, 1023, '\x0101'), ('beyond the bucket', 0, 30000, NULL),
    ('just beyond it', 1024, 1024, NULL), ('before it', -1, 0, NULL), ('backwards', 5, 4, NULL),
    ('too few bits', 0, 8, '\x01'), ('too many bits', 1016, 1023, '\x8101');

BEGIN;
CREATE ROLE regress_ledger_writer IN ROLE pg_write_all_data, pg_read_all_data;
GRANT EXECUTE ON FUNCTION outbox.settled_at TO regress_ledger_writer;
SET ROLE regress_ledger_writer;
SELECT what, pg_temp.try(lo, hi, bits) FROM ledger_rows;
SELECT pg_temp.try(0, 0, NULL, -1) AS negative, pg_temp.try(0, 0, NULL, 1::bigint << 53) AS beyond_bigint;
ROLLBACK;

-- An earlier release may have stored such a row. Readers raise an error.
BEGIN;
ALTER TABLE outbox.ledger DROP CONSTRAINT IF EXISTS ledger_positions;
SELECT what, pg_temp.try(lo, hi, bits) FROM ledger_rows;
INSERT INTO outbox.ledger_0 (bucket, settled_at, epoch, relay, lo, hi) VALUES (1000000, now(), 1, 0, 0, 30000);
SELECT outbox.settled_at(1000000 * 1024);
ROLLBACK;
