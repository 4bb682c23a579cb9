# outbox.backfill() in one session: its events, the keys that it can walk, its errors and its rights.

use strict;
use warnings;

use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.allow_reset = on\nlog_statement = none");

sub admin { return $node->safe_psql('postgres', "SET client_min_messages = error; $_[0]") }
sub app { return admin("SET ROLE app; $_[0]") }

# What a role is told, with SQLSTATEs.
sub messages
{
	my ($script, $role) = @_;

	return ($node->psql('postgres', "\\set VERBOSITY verbose\nSET ROLE @{[ $role // 'app' ]}; $script"))[2];
}

sub ids_of
{
	my ($type) = @_;

	return admin("SELECT string_agg(aggregate_id, ' ' ORDER BY position) FROM outbox.events WHERE event_type = '$type'");
}

admin(<<'SQL');
CREATE ROLE app; CREATE ROLE other; CREATE ROLE watcher;
GRANT CREATE ON SCHEMA public TO app;
SELECT outbox.grant_producer('app'), outbox.grant_producer('other'), outbox.grant_monitor('watcher');
SQL

# ------------------------------------------------------------------ events

app(<<'SQL');
CREATE TABLE orders (id int PRIMARY KEY, tenant text, secret text, version int, topic text);
INSERT INTO orders SELECT n, 't' || n % 2, 'hidden', n, 'outbox.custom' FROM generate_series(1, 5) n;
ALTER TABLE orders ADD added int DEFAULT 7;
SELECT outbox.capture('orders', 'order', except_columns => '{secret}', subject_column => 'topic',
                      header_columns => '{"tenant": "tenant"}', version_column => 'version', unchanged_updates => true);
SQL
like(messages(q{CALL outbox.backfill('orders', batch_size => 2)}), qr/NOTICE: .* done: 5 rows read, 5 events, 100 %/, 'a notice tells the result');
is(ids_of('order.snapshot'), '1 2 3 4 5', 'each row has one event');
app('UPDATE orders SET id = id');
is( admin(q{SELECT count(*) FROM outbox.events s JOIN outbox.events u
		USING (aggregate_type, aggregate_id, payload, subject, headers, aggregate_version)
		WHERE s.event_type = 'order.snapshot' AND u.event_type = 'order.updated'}),
	5, '... which is what the capture makes of the row');
ok(wait_published($node, 'postgres', 10), 'the events are published');

my $progress = 'SELECT captured, state, rows_read, events, percent FROM outbox.backfills';
is(app($progress), 'orders|done|5|5|100', 'the owner sees the backfill');
is(admin("SET ROLE watcher; $progress"), 'orders|done|5|5|100', '... and so does a monitor');
is(admin("SET ROLE other; $progress"), '', '... but no other producer');

app(q{CALL outbox.backfill('orders')});
is(ids_of('order.snapshot'), '1 2 3 4 5 1 2 3 4 5', 'a call after the end starts over');

app(<<'SQL');
CREATE TABLE wanted AS SELECT 't1' AS tenant;
CREATE FUNCTION is_wanted(t text) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RETURN t IN (TABLE wanted) AND current_user = 'app'; END $$;
CALL outbox.backfill('orders', event_type => 'chosen', condition => $$is_wanted(orders.tenant) AND secret LIKE 'h%' -- why$$, batch_size => 2);
SQL
is(ids_of('chosen'), '1 3 5', 'a condition selects rows, with the role and the search_path of the caller');

app(<<'SQL');
CREATE FUNCTION project(operation text, old orders, new orders) RETURNS TABLE (event_type text, aggregate_id text, payload jsonb)
LANGUAGE sql AS $$
    SELECT e, new.tenant, jsonb_build_array(operation, old IS NULL, new.id, current_user) FROM unnest('{NULL,own}'::text[]) e WHERE new.id = 2
$$;
SELECT outbox.capture('orders', 'tenant', name => 'projected', projection => 'project');
SQL
admin(q{CALL outbox.backfill('orders', 'projected')});
is( admin(q{SELECT event_type, aggregate_id, payload FROM outbox.events WHERE aggregate_type = 'tenant' ORDER BY position}),
	qq{tenant.snapshot|t0|["snapshot", true, 2, "app"]\nown|t0|["snapshot", true, 2, "app"]},
	'a projection gets the operation "snapshot", and runs as the owner');

unlike(messages(q{CALL outbox.backfill('orders', 'projected', condition => 'id <> 2');} x 2 . 'SELECT 1 / 0; SELECT 1'), qr/connection/,
	'a batch without events releases its aggregates, or a later rollback would release them twice');

app(q{SELECT outbox.capture('orders', name => 'strict', version_column => 'added', on_drift => 'error'); ALTER TABLE orders DROP added});
like(messages(q{CALL outbox.backfill('orders', 'strict')}), qr/ERROR: +42703:/, 'on_drift applies');

app(<<'SQL');
CREATE TABLE notes (id int PRIMARY KEY, title text);
INSERT INTO notes VALUES (1, 'a'), (2, E'two\nlines'), (3, 'c');
SELECT outbox.capture('notes', on_drift => 'error', header_columns => '{"title": "title"}');
SQL
like(messages(q{CALL outbox.backfill('notes', batch_size => 1)}), qr/ERROR: .*CONTEXT: [^\n]*\(0,2\)[^\n]*"notes"/s,
	'an error names the row that makes no valid event');
like(messages('DELETE FROM notes'), qr/ERROR: .*"notes".*"title".*HINT: +Correct/s, "a write's error names the header and the remedy");
app(q{UPDATE notes SET title = 'b' WHERE ctid = '(0,2)'; CALL outbox.backfill('notes')});
is(ids_of('notes.snapshot'), '1 2 3', '... and the backfill continues after it is corrected');

# -------------------------------------------------------------------- keys

admin('CREATE EXTENSION citext');
app(<<'SQL');
CREATE TYPE mood AS ENUM ('z', 'y', 'x');
CREATE DOMAIN feeling AS mood;
CREATE TYPE pair AS (a int, b text);
SQL

# Each case has the columns of a key, its index, and the values of row number n.
my %keys = (
	composite => [ 'a int, b text, c int', 'a, b, c', q{n % 2, (ARRAY['', 'NULL', E'\'"\\\\,{}'])[n % 3 + 1], n} ],
	directions => [ 'a int, b int', 'a DESC, b NULLS FIRST', 'n % 3, n' ],
	extension => [ 'a int, b citext', 'a, b', q{n % 2, chr(CASE n % 3 WHEN 0 THEN 64 ELSE 96 END + n)} ],
	patterns => [ 'a varchar(9), b char(3)', 'a COLLATE "POSIX" varchar_pattern_ops, b', q{n % 2, 'x' || n} ],
	times => [ 'a timestamptz, b interval', 'a, b', q{timestamptz '2020-01-13 00:00+00' - n / 2 * interval '1 day', n * interval '-1 day +1 s'} ],
	floats => [ 'a float8, b bytea', 'a, b', q{1 + n / 2 * 2.3e-16::float8, int4send(n)} ],
	own_types => [ 'a feeling, b pair, c int[]', 'a, b, c', q{(enum_range(NULL::mood))[n % 3 + 1], (n % 2, 'a b')::pair, ARRAY[n]} ]);
my $odd_session = q{SET DateStyle = 'SQL, DMY'; SET TimeZone = 'Asia/Kolkata'; SET IntervalStyle = sql_standard; SET extra_float_digits = -5;
	SET standard_conforming_strings = off; SET quote_all_identifiers = on; SET default_transaction_isolation = serializable};

foreach my $case (sort keys %keys)
{
	my ($columns, $index, $values) = @{ $keys{$case} };
	my $table = qq{"Key %s '$case"};

	app(qq{CREATE TABLE $table (n int, @{[ $columns =~ s/,|$/ NOT NULL$&/gr ]}); CREATE UNIQUE INDEX ON $table ($index);
		INSERT INTO $table SELECT n, $values FROM generate_series(1, 12) n; SELECT outbox.capture(\$\$$table\$\$, '$case', '{n}');
		$odd_session; CALL outbox.backfill(\$\$$table\$\$, batch_size => 1)});
	is(ids_of("$case.snapshot"), app("SELECT string_agg(n::text, ' ' ORDER BY @{[ $index =~ s/ varchar_pattern_ops//r ]}) FROM $table"),
		"key with $case: each row once, whatever the session's settings");
}

app('CREATE DOMAIN amount AS numeric(9, 2)');
foreach my $case ([ 'char(9)', 'n' ], [ 'varchar(9)', 'n' ], [ 'numeric(9, 2)', 'n' ], [ 'amount', 'n' ], [ 'timestamptz(3)', 'to_timestamp(n)' ])
{
	my ($type, $value) = @$case;

	app(qq{CREATE TABLE "$type key" (id $type PRIMARY KEY); SELECT outbox.capture('"$type key"', 'sized');
		INSERT INTO "$type key" SELECT $value FROM generate_series(1, 10) n});
	app(qq{CALL outbox.backfill('"$type key"', batch_size => 4); SELECT pg_stat_force_next_flush()});
	is(admin("SELECT seq_tup_read + idx_tup_fetch < 20 AND idx_tup_fetch >= 10 FROM pg_stat_user_tables WHERE relname = '$type key'"),
		't', "key of type $type: a batch reads only its own rows");
}

app(<<'SQL');
CREATE TABLE parts (region text, id int, note text, PRIMARY KEY (id, region)) PARTITION BY LIST (region);
CREATE TABLE parts_a PARTITION OF parts FOR VALUES IN ('a');
CREATE TABLE parts_b (note text, gone int, id int NOT NULL, region text NOT NULL);
ALTER TABLE parts_b DROP gone;
ALTER TABLE parts ATTACH PARTITION parts_b FOR VALUES IN ('b');
INSERT INTO parts SELECT chr(97 + n % 2), n, 'x' FROM generate_series(1, 5) n;
CREATE TABLE empty (id int PRIMARY KEY);
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child () INHERITS (parent);
INSERT INTO parent VALUES (1); INSERT INTO child VALUES (2);
SELECT outbox.capture('parts', 'part', '{id}'), outbox.capture('empty'), outbox.capture('parent'),
	outbox.capture('child', aggregate_id => '{id}');
CALL outbox.backfill('parts', batch_size => 2);
SQL
is(ids_of('part.snapshot'), '1 2 3 4 5', 'a partitioned table');
is(admin(q{SELECT payload FROM outbox.events WHERE event_type = 'part.snapshot' AND aggregate_id = '1'}),
	'{"id": 1, "note": "x", "region": "b"}', '... whose partition has another layout');
like(messages(q{CALL outbox.backfill('empty')}), qr/done: 0 rows/, 'an empty table');
like(messages(q{CALL outbox.backfill('parent')}), qr/WARNING: .* inherit.*done: 1 rows/s, 'inheriting tables are left out, with a warning');

# ------------------------------------------------------------------ errors

app(<<'SQL');
CREATE TABLE keyless (a int UNIQUE, b int NOT NULL);
CREATE UNIQUE INDEX ON keyless (b) WHERE b > 0;
CREATE UNIQUE INDEX ON keyless (b, abs(b));
CREATE TABLE policed (id int PRIMARY KEY);
ALTER TABLE policed ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
SELECT outbox.capture('keyless', aggregate_id => '{a}'), outbox.capture('policed'),
       outbox.capture('orders', name => 'some', condition => $$NEW.tenant = 't1'$$, insert_event => 'some');
ALTER TABLE empty DISABLE TRIGGER USER;
ALTER TABLE parts_b DISABLE TRIGGER USER;
GRANT ALL ON orders TO other;
SQL

my $counts = 'SELECT count(*), (SELECT count(*) FROM outbox.backfills) FROM outbox.events';
my $before = admin($counts);
my $row = q{SELECT outbox.backfill_row('orders'::regclass, '%s', %d, 'forged', false)};
my $id = admin(q{SELECT id FROM outbox.captures WHERE captured = 'orders'::regclass AND name = 'main'});

foreach my $case (
	[ 'a transaction block', '25001', q{BEGIN; CALL outbox.backfill('orders')} ],
	[ 'no usable key', '55000', q{CALL outbox.backfill('keyless')} ],
	[ 'no capture', '42704', q{CALL outbox.backfill('orders', 'unknown')} ],
	[ 'a disabled capture', '55000', q{CALL outbox.backfill('empty')} ],
	[ 'a partition with disabled triggers', '55000', q{CALL outbox.backfill('parts')} ],
	[ 'a condition of the capture only', '22023', q{CALL outbox.backfill('orders', 'some')} ],
	[ 'a wrong condition', '42703', q{CALL outbox.backfill('orders', condition => 'unknown')} ],
	[ 'a condition beyond the rights of the caller', '42501', q{CALL outbox.backfill('orders', condition => 'EXISTS (TABLE outbox.log)')} ],
	[ 'row-level security', '42501', q{CALL outbox.backfill('policed')} ],
	[ 'no table', '22004', q{CALL outbox.backfill(NULL)} ],
	[ 'an empty batch', '22023', q{CALL outbox.backfill('orders', batch_size => 0)} ],
	[ 'a rate of zero', '22023', q{CALL outbox.backfill('orders', rate => 0)} ],
	[ 'an empty event type', '22023', q{CALL outbox.backfill('orders', event_type => '')} ],
	[ 'a row without a capture', '55000', sprintf($row, '(0,6)', 0) ],
	[ 'the table of another role', '42501', q{CALL outbox.backfill('orders')}, 'other' ],
	[ '... or a row of it', '42501', sprintf($row, '(0,6)', $id), 'other' ],
	[ '... or its progress', '42501', q{SELECT outbox.backfill_lock('orders', 'main', 'order.snapshot', NULL)}, 'other' ],
	[ 'a role that is no producer', '42501', q{CALL outbox.backfill('orders')}, 'watcher' ])
{
	my ($name, $sqlstate, @call) = @$case;

	like(messages(@call), qr/ERROR: +$sqlstate:/, "refused: $name");
}
is(app(sprintf($row, $_, $id)), -1, "no row is at $_") foreach '(0,0)', '(0,1)', '(0,999)', '(4294967295,1)';
is(admin($counts), $before, 'none of this has left an event or a backfill');

admin(q{SELECT outbox.disarm('test')});
like(messages(q{CALL outbox.backfill('orders')}), qr/ERROR: +55000: .*not armed/, 'refused: a database that is not armed');
admin('SELECT outbox.arm()');

app(q{SELECT outbox.uncapture('parts'); DROP TABLE parts});
is(admin(q{SELECT count(*) FROM outbox.backfills WHERE event_type = 'part.snapshot'}), 0, 'a backfill goes with its table');
app('SELECT outbox.reset()');
is(admin('SELECT count(*) FROM outbox.backfills'), 0, 'outbox.reset() forgets all backfills');

check_no_crash($node);
done_testing();
