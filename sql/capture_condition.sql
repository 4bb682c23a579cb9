-- Conditions that the trigger function evaluates itself, because they call more than immutable built-in functions.
\getenv srcdir PG_ABS_SRCDIR
\set ECHO none
\i :srcdir/test/sql/regress/begin.psql
\i :srcdir/test/sql/regress/capture.psql
\set ECHO all

CREATE TABLE crate (id int, zone int, n int) PARTITION BY LIST (zone);
CREATE TABLE crate_1 PARTITION OF crate FOR VALUES IN (1);
CREATE TABLE crate_2 (n int, zone int, id int);
ALTER TABLE crate ATTACH PARTITION crate_2 FOR VALUES IN (2);
CREATE FUNCTION is_big(int) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN 100 / $1 < 20; END';
SELECT outbox.capture('crate', aggregate_id => '{id}', name => 'new', insert_event => 'big', condition => 'is_big(NEW.n)'),
       outbox.capture('crate', aggregate_id => '{id}', name => 'grown', update_event => 'grew', condition => 'is_big(NEW.n) AND NOT is_big(OLD.n)'),
       outbox.capture('crate', aggregate_id => '{id}', name => 'gone', delete_event => 'left',
                      condition => $$OLD.tableoid::regclass::text = 'crate_2'$$);
INSERT INTO crate VALUES (1, 1, 1), (2, 2, 9), (3, 1, 1);
ALTER TABLE crate RENAME n TO size;
UPDATE crate SET size = 10, zone = least(id, 2);
DELETE FROM crate;
SELECT id, event FROM pg_temp.news();
SELECT name, condition FROM outbox.captures WHERE captured = 'crate'::regclass ORDER BY id;

-- An error in a condition fails the statement, and the session has its settings back.
SELECT pg_temp.attempt('INSERT INTO crate VALUES (4, 1, 0)'), current_setting('search_path');

-- A condition may take the whole row, including a column that old rows don't store.
CREATE TABLE carton (id int PRIMARY KEY);
INSERT INTO carton VALUES (1), (2);
ALTER TABLE carton ADD size int DEFAULT 7;
CREATE FUNCTION sums_to_nine(carton) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN $1.id + $1.size = 9; END';
SELECT outbox.capture('carton', delete_event => 'nine', condition => 'sums_to_nine(OLD)');
DELETE FROM carton;
SELECT * FROM pg_temp.news();

-- An update that leaves the event's columns unchanged makes no event, so a condition on other columns is refused.
\set SHOW_CONTEXT never
CREATE TABLE post (id int PRIMARY KEY, visible boolean, title text);
INSERT INTO post VALUES (1, true);
\set hidden 'update_event => ''hidden'', condition => ''OLD.visible AND NOT NEW.visible'''
SELECT outbox.capture('post', :hidden, except_columns => '{visible}');
SELECT outbox.capture('post', :hidden, columns => '{id}');
SELECT outbox.capture('post', update_event => 'hidden', condition => 'OLD <> NEW', columns => '{id}');
-- lint() reports a column that is added later.
SELECT outbox.capture('post', update_event => 'hidden', condition => 'OLD <> NEW', columns => '{id,visible,title}');
ALTER TABLE post ADD note text;
SELECT object, problem, severity FROM outbox.lint() WHERE problem ~ 'does not carry';
SELECT outbox.capture('post', :hidden, columns => '{id}', unchanged_updates => true);
SELECT object, problem, severity FROM outbox.lint() WHERE problem ~ 'does not carry';
UPDATE post SET visible = false;
SELECT * FROM pg_temp.news() WHERE event = 'hidden';
-- These need no warning.
SET client_min_messages = warning;
SELECT outbox.uncapture('post'), outbox.capture('post', :hidden);
SELECT outbox.uncapture('post'), outbox.capture('post', :hidden, columns => '{id}', changed => '{visible}');
SELECT outbox.uncapture('post'), outbox.capture('post', :hidden, columns => '{id}', subject_column => 'visible');
SELECT outbox.uncapture('post'), outbox.capture('post', :hidden, columns => '{}');
SELECT outbox.uncapture('post'),
       outbox.capture('post', insert_event => 'shown', condition => 'NEW.visible', columns => '{id}');

-- The condition goes with the triggers. No remedy may advise a call without it, which would publish all rows.
SELECT outbox.capture('post', insert_event => 'shown', condition => 'NEW.visible', columns => '{id,visible}');
SELECT format('DROP TRIGGER %I ON post', tgname) AS drop_trigger FROM pg_trigger
WHERE tgrelid = 'post'::regclass AND tgqual IS NOT NULL \gset
SET outbox.allow_reset = on;
:drop_trigger;
RESET outbox.allow_reset;
ALTER TABLE post DROP visible;
SELECT condition IS NULL AS is_gone, state FROM outbox.captures WHERE captured = 'post'::regclass;
SELECT problem, remedy ~ 'condition.*give one again' AS asks_for_it FROM outbox.lint()
WHERE object = 'capture_test.post' AND remedy ~ 'arguments' ORDER BY 1;

\set ECHO none
SET client_min_messages = error;
DROP SCHEMA capture_test CASCADE;
