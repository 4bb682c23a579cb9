-- An event reports a change that happened, once. Only a whole copy gets corrections, and a header marks them.
\getenv srcdir PG_ABS_SRCDIR
\set ECHO none
\i :srcdir/test/sql/regress/begin.psql
\i :srcdir/test/sql/regress/capture.psql
-- A trigger with this function runs its argument as a statement, with the row as $1.
CREATE FUNCTION run() RETURNS trigger LANGUAGE plpgsql
AS 'BEGIN EXECUTE TG_ARGV[0] USING coalesce(NEW, OLD); RETURN NULL; END';
CREATE FUNCTION pg_temp.uncorrected() RETURNS SETOF text LANGUAGE sql
AS $$SELECT problem || E'\n  ' || remedy FROM outbox.lint() WHERE problem ~ 'whole copy'$$;
\set ECHO all

-- Business events are not repeated when a trigger overtakes them.
CREATE TABLE sale (id int PRIMARY KEY, status text, card text);
SELECT FROM outbox.capture('sale', name => 'placed', insert_event => 'placed', except_columns => '{card}');
SELECT FROM outbox.capture('sale', name => 'paid', update_event => 'paid', except_columns => '{card}',
                           changed => '{status}', condition => $$NEW.status = 'paid'$$);
SELECT FROM outbox.capture('sale', name => 'gone', delete_event => 'gone', except_columns => '{card}');
SELECT * FROM pg_temp.uncorrected();
CREATE TRIGGER a_pay AFTER INSERT ON sale FOR EACH ROW WHEN (NEW.status = 'new')
EXECUTE FUNCTION run($$UPDATE sale SET status = 'paid' WHERE id = $1.id$$);
INSERT INTO sale VALUES (1, 'new');
SELECT * FROM pg_temp.marked_news();
BEGIN;
CREATE TABLE unkeyed (id int, n int);
INSERT INTO unkeyed VALUES (1, 1);
SELECT FROM outbox.capture('unkeyed', 'row', '{id}', name => 'in', insert_event => 'in');
SELECT FROM outbox.capture('unkeyed', 'row', '{id}', name => 'out', delete_event => 'out');
WITH d AS (DELETE FROM unkeyed) INSERT INTO unkeyed VALUES (1, 2);
SELECT * FROM pg_temp.marked_news();
ROLLBACK;

-- The business events beside a copy stay single. lint() accepts them if the copy has their columns.
SELECT FROM outbox.capture('sale', name => 'copy', columns => '{id}');
SELECT * FROM pg_temp.uncorrected();
SELECT FROM outbox.uncapture('sale', 'copy');
SELECT FROM outbox.capture('sale', name => 'copy', except_columns => '{card}');
SELECT count(*) FROM pg_temp.uncorrected();
INSERT INTO sale VALUES (2, 'new');
SELECT * FROM pg_temp.marked_news();

-- A condition prevents corrections. "changed" does not, if its capture has all three operations.
SELECT count(outbox.uncapture(captured, name)) FROM outbox.captures WHERE captured = 'sale'::regclass;
SELECT FROM outbox.capture('sale', condition => 'true');
INSERT INTO sale VALUES (3, 'new');
SELECT * FROM pg_temp.marked_news();
SELECT count(*) FROM pg_temp.uncorrected();
SELECT FROM outbox.uncapture('sale');
SELECT FROM outbox.capture('sale', changed => '{status}');
INSERT INTO sale VALUES (4, 'new');
SELECT * FROM pg_temp.marked_news();
SELECT count(*) FROM pg_temp.uncorrected();

-- Several captures are a copy if they have the same aggregate and columns, all operations, and no "changed".
SELECT FROM outbox.uncapture('sale');
SELECT FROM outbox.capture('sale', insert_event => 'made', delete_event => 'gone');
CREATE FUNCTION with_updates(arguments text) RETURNS TABLE (corrections text, findings bigint) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM outbox.uncapture('sale', 'updates');
    EXECUTE format('SELECT outbox.capture(''sale'', name => ''updates'', update_event => ''changed'', %s)', arguments);
    INSERT INTO sale SELECT max(id) + 1, 'new' FROM sale;
    RETURN QUERY SELECT string_agg(n.event, ' '), (SELECT count(*) FROM pg_temp.uncorrected())
                 FROM pg_temp.marked_news() n WHERE n.headers IS NOT NULL;
END $$;
SELECT a, w.* FROM unnest(ARRAY['old_values => true', $$columns => '{card,status,id}'$$, $$columns => '{id,status}'$$,
                                $$changed => '{status}'$$, $$condition => 'true'$$, $$aggregate_type => 'other'$$,
                                $$aggregate_id => '{id,card}'$$]) a, with_updates(a) w;

-- A row that lives is not deleted, whichever of its unique columns a trigger changes.
CREATE TABLE visit (id int, day int, PRIMARY KEY (id, day));
CREATE TRIGGER a_delay AFTER INSERT ON visit FOR EACH ROW
EXECUTE FUNCTION run('UPDATE visit SET day = day + 1 WHERE id = $1.id');
SELECT FROM outbox.capture('visit', 'visit', '{id}');
INSERT INTO visit VALUES (1, 1);
SELECT * FROM pg_temp.marked_news();
CREATE TABLE ticket (id int, code text NOT NULL UNIQUE);
CREATE TRIGGER a_code AFTER INSERT ON ticket FOR EACH ROW
EXECUTE FUNCTION run('UPDATE ticket SET code = upper(code) WHERE id = $1.id');
SELECT FROM outbox.capture('ticket', 'ticket', '{id}');
INSERT INTO ticket VALUES (1, 'a');
SELECT * FROM pg_temp.marked_news();

-- That also holds if the row moves to another partition at the same time.
CREATE TABLE stay (gone int, id int, code text, day int, PRIMARY KEY (code, day)) PARTITION BY LIST (day);
ALTER TABLE stay DROP gone;
CREATE TABLE stay_1 PARTITION OF stay FOR VALUES IN (1);
CREATE TABLE stay_2 PARTITION OF stay FOR VALUES IN (2);
CREATE TRIGGER a_move AFTER INSERT ON stay_1 FOR EACH ROW
EXECUTE FUNCTION run('UPDATE stay SET code = upper(code), day = 2 WHERE id = $1.id');
SELECT FROM outbox.capture('stay', 'stay', '{id}');
INSERT INTO stay VALUES (1, 'a', 1);
SELECT * FROM pg_temp.marked_news();

-- These partitions lack the dropped column, so their rows are converted.
BEGIN;
UPDATE stay SET code = 'B';
DELETE FROM stay;
COMMIT;
SELECT * FROM pg_temp.marked_news();

-- The deletes of other aggregates make no difference.
CREATE INDEX ON stay (id);
CREATE TRIGGER a_all AFTER INSERT ON stay_1 FOR EACH ROW WHEN (NEW.id = 1)
EXECUTE FUNCTION run('DELETE FROM stay WHERE id % 2 = 0');
INSERT INTO stay SELECT i, 'a' || i, 1 FROM generate_series(1, 600) i;
SELECT id::int % 2 = 1 AS lives, event, count(*) FROM pg_temp.marked_news() WHERE headers IS NOT NULL
GROUP BY 1, 2 ORDER BY 1, 2;

-- A row that is moved and then deleted is deleted in the copy too, and its aggregate's other row stays.
BEGIN;
DROP TRIGGER a_all ON stay_1;
CREATE TRIGGER b_all AFTER INSERT ON stay_1 FOR EACH ROW WHEN (NEW.id = 1001)
EXECUTE FUNCTION run($$DELETE FROM stay WHERE id > 1000 AND code ~ '^C'$$);
CREATE TRIGGER a_all AFTER INSERT ON stay_1 FOR EACH ROW WHEN (NEW.id = 1001)
EXECUTE FUNCTION run('UPDATE stay SET code = upper(code), day = 2 WHERE id > 1000 AND day = 1');
DROP TRIGGER a_move ON stay_1;
INSERT INTO stay SELECT i, c || i, 1 FROM generate_series(1001, 1600) i, unnest('{b, c}'::text[]) c;
SELECT upper(left(payload::jsonb ->> 'code', 1)) AS line, event, count(*) FROM pg_temp.marked_news()
WHERE headers IS NOT NULL GROUP BY 1, 2 ORDER BY 1, 2;
ROLLBACK;

-- A row that moves to a partition with a copy of its own leaves the one and is corrected in the other.
SELECT outbox.uncapture('stay');
SELECT FROM outbox.capture('stay_1', 'stay', '{id}', columns => '{id}');
SELECT FROM outbox.capture('stay_2', 'stay', '{id}');
INSERT INTO stay VALUES (601, '601', 1);
SELECT * FROM pg_temp.marked_news();

-- The copy ends right if a trigger empties, rewrites or drops the partition that a row has moved to.
CREATE TABLE book (id int, shelf int, PRIMARY KEY (id, shelf)) PARTITION BY LIST (shelf);
CREATE TABLE book_1 PARTITION OF book FOR VALUES IN (1);
CREATE TABLE book_2 PARTITION OF book FOR VALUES IN (2);
SELECT FROM outbox.capture('book', 'book', '{id}', on_truncate => 'event');
CREATE FUNCTION after_move(statement text) RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
    CREATE TRIGGER a_move AFTER INSERT ON book_1 FOR EACH ROW EXECUTE FUNCTION run('UPDATE book SET shelf = 2');
    EXECUTE format('CREATE TRIGGER b_then AFTER INSERT ON book_1 FOR EACH ROW EXECUTE FUNCTION run(%L)', statement);
    INSERT INTO book VALUES (1, 1);
    RETURN QUERY SELECT concat_ws(' ', n.event, n.headers) FROM pg_temp.marked_news() n;
END $$;
BEGIN;
SELECT after_move('TRUNCATE book_2');
ROLLBACK;
BEGIN;
SELECT after_move('DROP TABLE book_2');
ROLLBACK;
BEGIN;
SELECT after_move('CLUSTER book_2 USING book_2_pkey');
ROLLBACK;
-- A second TRUNCATE keeps the partition's file.
BEGIN;
TRUNCATE book_2;
SELECT after_move('TRUNCATE book_2');
ROLLBACK;

-- A move that was rolled back says nothing about a later one, which a foreign key makes and has yet to report.
BEGIN;
CREATE TABLE place (id int, shelf int, PRIMARY KEY (id, shelf));
CREATE TABLE book_3 PARTITION OF book FOR VALUES IN (3);
INSERT INTO place VALUES (1, 1), (1, 3);
INSERT INTO book VALUES (1, 3);
ALTER TABLE book ADD FOREIGN KEY (id, shelf) REFERENCES place ON UPDATE CASCADE;
CREATE FUNCTION try_move() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM book_3;
    BEGIN
        UPDATE book SET shelf = 3;
        RAISE 'undo';
    EXCEPTION WHEN raise_exception THEN
        RETURN NULL;
    END;
END $$;
CREATE TRIGGER "A" AFTER UPDATE ON place FOR EACH ROW EXECUTE FUNCTION try_move();
WITH i AS (INSERT INTO book VALUES (1, 1)) UPDATE place SET shelf = 2 WHERE shelf = 1;
SELECT event, payload, headers FROM pg_temp.marked_news();
ROLLBACK;

-- The delete of a row that has left is reported again if a savepoint takes its event back.
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER refuse BEFORE INSERT ON book_2 FOR EACH ROW EXECUTE FUNCTION refuse();
INSERT INTO book VALUES (1, 1), (2, 1);
BEGIN;
UPDATE book SET shelf = 2 WHERE id = 1;
SAVEPOINT s;
INSERT INTO book VALUES (3, 1);
ROLLBACK TO s;
UPDATE book SET shelf = 2 WHERE id = 2;
SAVEPOINT t;
INSERT INTO book VALUES (4, 1);
COMMIT;
SELECT id, event, headers FROM pg_temp.marked_news();

-- A new aggregate id deletes the old one only if the change itself does.
CREATE TRIGGER a_code_and_id AFTER INSERT ON ticket FOR EACH ROW
EXECUTE FUNCTION run('UPDATE ticket SET id = -id WHERE id = $1.id');
INSERT INTO ticket VALUES (2, 'B');
SELECT * FROM pg_temp.marked_news();
SELECT FROM outbox.capture('ticket', 'ticket', '{id}', on_key_change => 'update');
INSERT INTO ticket VALUES (3, 'C');
SELECT * FROM pg_temp.marked_news();

\set ECHO none
SET client_min_messages = error;
DROP SCHEMA capture_test CASCADE;
