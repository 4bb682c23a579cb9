-- Which events a capture adds when triggers fire out of order, and that it adds none when they don't.
\getenv srcdir PG_ABS_SRCDIR
\set ECHO none
\i :srcdir/test/sql/regress/begin.psql
\i :srcdir/test/sql/regress/capture.psql
\set ECHO all

CREATE TABLE bill (id int PRIMARY KEY, number text);
CREATE FUNCTION number() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE bill SET number = 'N' || id WHERE id = NEW.id AND id > 0;
    DELETE FROM bill WHERE id = NEW.id AND id < 0;
    RETURN NULL;
END $$;
SELECT outbox.capture('bill', old_values => true, on_truncate => 'event');
CREATE TRIGGER runs_second AFTER INSERT ON bill FOR EACH ROW EXECUTE FUNCTION number();
INSERT INTO bill VALUES (1), (-1);
SELECT * FROM pg_temp.news();
ALTER TRIGGER runs_second ON bill RENAME TO comes_first;
INSERT INTO bill VALUES (2), (-2);
SELECT * FROM pg_temp.news();
BEGIN;
TRUNCATE bill;
COPY bill (id) FROM stdin (FREEZE);
3
\.
COMMIT;
SELECT * FROM pg_temp.news();

-- A projection may count changes, so it is called only for those that happened.
CREATE FUNCTION operation(text, bill, bill) RETURNS jsonb RETURN to_jsonb($1);
SELECT outbox.capture('bill', projection => 'operation');
INSERT INTO bill VALUES (5), (-5);
SELECT * FROM pg_temp.news();

-- A projection that writes is called once, so it can't wait for aggregates that it names itself.
CREATE FUNCTION elsewhere(text, bill, bill, OUT aggregate_id text, OUT payload jsonb) RETURN ('1'::text, '1'::jsonb);
SELECT outbox.capture('bill', projection => 'elsewhere');
SELECT problem, severity FROM outbox.lint() WHERE problem ~ 'own aggregates';
ALTER FUNCTION elsewhere STABLE;
SELECT outbox.capture('bill', projection => 'elsewhere');
SELECT problem, severity FROM outbox.lint() WHERE problem ~ 'own aggregates';

-- Several actions of foreign keys change one row before its first trigger fires.
CREATE TABLE person (id int PRIMARY KEY);
CREATE TABLE note (id int PRIMARY KEY, a int REFERENCES person ON DELETE SET NULL,
                   b int REFERENCES person ON DELETE SET NULL, c int REFERENCES person ON DELETE SET NULL);
INSERT INTO person VALUES (1);
INSERT INTO note VALUES (1, 1, 1, 1);
SELECT outbox.capture('note');
DELETE FROM person;
SELECT * FROM pg_temp.news();

-- A key is taken after it was given up, and then before.
CREATE TABLE seat (id int PRIMARY KEY DEFERRABLE, guest text);
INSERT INTO seat VALUES (1, 'a'), (2, 'b');
SELECT outbox.capture('seat');
UPDATE seat SET id = id - 1;
SELECT * FROM pg_temp.news();
UPDATE seat SET id = id + 1;
SELECT * FROM pg_temp.news();
-- Earlier events of the transaction make no difference.
BEGIN;
UPDATE seat SET guest = upper(guest);
UPDATE seat SET id = id - 1;
COMMIT;
SELECT * FROM pg_temp.news();

-- A row that its new partition has refused is not the row that is inserted next.
CREATE TABLE line (id int, basket int, zone int, PRIMARY KEY (id, zone)) PARTITION BY LIST (zone);
CREATE TABLE line_0 PARTITION OF line FOR VALUES IN (0);
CREATE TABLE line_1 PARTITION OF line FOR VALUES IN (1);
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER refuse BEFORE INSERT ON line_1 FOR EACH ROW EXECUTE FUNCTION refuse();
INSERT INTO line VALUES (1, 7, 0);
SELECT outbox.capture('line', 'basket', '{basket}');
BEGIN;
UPDATE line SET zone = 1;
INSERT INTO line VALUES (2, 7, 0);
COMMIT;
SELECT * FROM pg_temp.news();
WITH moved AS (UPDATE line SET zone = 1 RETURNING id) INSERT INTO line SELECT 3 + count(*), 7, 0 FROM moved;
SELECT * FROM pg_temp.news();

-- The same holds for a capture of only some operations.
BEGIN;
CREATE TABLE line_2 PARTITION OF line FOR VALUES IN (2);
CREATE TRIGGER refuse BEFORE INSERT ON line_2 FOR EACH ROW WHEN (NEW.id = 3) EXECUTE FUNCTION refuse();
SELECT FROM outbox.uncapture('line');
SELECT outbox.capture('line', 'basket', '{basket}', delete_event => 'removed');
WITH moved AS (UPDATE line SET zone = 2 RETURNING id) INSERT INTO line SELECT 9 + count(*), 7, 2 FROM moved;
SELECT * FROM pg_temp.news();
ROLLBACK;

-- A move that also changes the primary key is still an update.
DROP TRIGGER refuse ON line_1;
UPDATE line SET id = 4, zone = 1;
SELECT * FROM pg_temp.news();

-- A row that a trigger has moved is not deleted, even if the move made no event or no key tells the row from others.
CREATE FUNCTION move_line() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM line WHERE id = 4;
    UPDATE line SET id = id WHERE id = NEW.id;
    UPDATE line SET zone = 1 WHERE id = NEW.id;
    RETURN NULL;
END $$;
CREATE TRIGGER a_move AFTER INSERT ON line_0 FOR EACH ROW EXECUTE FUNCTION move_line();
SELECT outbox.capture('line', 'basket', '{basket}', columns => '{id}');
INSERT INTO line VALUES (5, 7, 0);
SELECT * FROM pg_temp.news();
ALTER TABLE line DROP CONSTRAINT line_pkey;
SELECT FROM outbox.uncapture('line');
SELECT outbox.capture('line', 'basket', '{basket}');
INSERT INTO line VALUES (6, 7, 0);
SELECT * FROM pg_temp.news();

-- An index may name a column twice.
CREATE TABLE pair (a int, b int);
CREATE INDEX ON pair (a, b, a);
INSERT INTO pair VALUES (1, 1), (2, 1);
SELECT outbox.capture('pair', 'pair', '{a,b}');
UPDATE pair SET a = a + 1;
SELECT * FROM pg_temp.news();

-- A row is looked up by the expression that keeps its key unique.
CREATE TABLE member (id serial PRIMARY KEY, email text);
CREATE UNIQUE INDEX ON member (lower(email));
CREATE FUNCTION rejoin() RETURNS trigger LANGUAGE plpgsql
AS 'BEGIN INSERT INTO member (email) VALUES (OLD.email); RETURN NULL; END';
CREATE TRIGGER a_rejoin AFTER DELETE ON member FOR EACH ROW EXECUTE FUNCTION rejoin();
INSERT INTO member (email) VALUES ('Ann');
SELECT outbox.capture('member', 'member', '{email}');
BEGIN;
DELETE FROM member;
SELECT pg_stat_get_xact_numscans('member_lower_idx'::regclass) AS lookups;
COMMIT;
SELECT * FROM pg_temp.news();

-- A projection takes the table's rows, and not the built-in type of the same name.
\set SHOW_CONTEXT never
CREATE FUNCTION geometric(text, line, line) RETURNS jsonb STABLE RETURN '1'::jsonb;
SELECT outbox.capture('line', 'line', '{id}', projection => 'geometric');
CREATE FUNCTION of_rows(text, capture_test.line, capture_test.line) RETURNS jsonb STABLE RETURN '1'::jsonb;
SELECT outbox.capture('line', 'line', '{id}', projection => 'of_rows');

-- Between partitions with captures of their own, a move is one deletion and then one insert.
CREATE TABLE item (basket int, id int, zone int, PRIMARY KEY (id, zone)) PARTITION BY LIST (zone);
CREATE TABLE item_0 PARTITION OF item FOR VALUES IN (0);
CREATE TABLE item_rest PARTITION OF item DEFAULT PARTITION BY LIST (zone);
CREATE TABLE item_1 PARTITION OF item_rest DEFAULT;
INSERT INTO item VALUES (7, 1, 0), (7, 2, 0), (7, 3, 1), (7, 4, 1);
SELECT outbox.capture('item_0', 'item', '{basket}'), outbox.capture('item_rest', 'item', '{basket}');
UPDATE item SET zone = 1 - zone;
SELECT * FROM pg_temp.news();

-- That also holds for many aggregates that have had an event before.
SELECT outbox.capture('item_0', 'item', '{id}'), outbox.capture('item_rest', 'item', '{id}');
BEGIN;
INSERT INTO item SELECT 8, i, i % 2 FROM generate_series(11, 310) i;
UPDATE item SET zone = 1 - zone WHERE basket = 8;
COMMIT;
SELECT event, count(*) FROM pg_temp.news() GROUP BY 1 ORDER BY 1;

-- The capture with the same columns adds an event, whatever their order in its partition.
CREATE TABLE box (id int, zone int, n int, PRIMARY KEY (id, zone)) PARTITION BY LIST (zone);
CREATE TABLE box_0 PARTITION OF box FOR VALUES IN (0);
CREATE TABLE box_1 (n int, zone int NOT NULL, id int NOT NULL);
ALTER TABLE box ATTACH PARTITION box_1 DEFAULT;
CREATE FUNCTION move_box() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE box SET zone = 1; RETURN NULL; END';
CREATE TRIGGER a_move AFTER INSERT ON box_0 FOR EACH ROW EXECUTE FUNCTION move_box();
SELECT outbox.capture('box_1', 'box', '{id}', name => 'fewer', insert_event => 'fewer', columns => '{id}'),
       outbox.capture('box_1', 'box', '{id}', name => 'more', insert_event => 'more');
SELECT count(outbox.capture(t, 'box', '{id}', except_columns => '{n}')) FROM unnest('{box_0, box_1}'::regclass[]) t;
INSERT INTO box VALUES (1, 0, 5);
SELECT * FROM pg_temp.news();

-- Without an index, a statement fails rather than scan the table for each row.
CREATE TABLE heap AS SELECT generate_series(1, 2000) id;
SELECT outbox.capture('heap', 'heap', '{id}');
UPDATE heap SET id = id + 1;
CREATE INDEX ON heap (id);
BEGIN;
UPDATE heap SET id = id + 1;
SELECT count(*) FROM heap WHERE id BETWEEN 2 AND 2001;
ROLLBACK;

\set ECHO none
SET client_min_messages = error;
DROP SCHEMA capture_test CASCADE;
