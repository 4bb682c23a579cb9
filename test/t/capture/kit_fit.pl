# The kit sees no migration, so it fails the write that a capture would report wrongly. Partitions refuse a TRUNCATE.
# In both editions, pg_restore can fill a partition after it has created the triggers.

use strict;
use warnings;

use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', extra => "outbox.workers = 0\nclient_min_messages = error");
add_source($node);

my $PARTITIONED = q{CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY LIST (id);
	CREATE TABLE part_1 PARTITION OF parts FOR VALUES IN (1);
	CREATE TABLE part_2 PARTITION OF parts DEFAULT};

sub owner { return source_sql($node, 'owner', $_[0]) }
sub error_of { return ($node->psql('shop', $_[0], extra_params => [qw(-U owner)]))[2] }

sub events_of
{
	my ($statements) = @_;

	return owner("BEGIN; $statements; SELECT coalesce(payload->>'table', aggregate_id) FROM outbox.enqueued_events(); COMMIT");
}

# This session has planned the trigger's function before the migration.
my $writer = $node->background_psql('shop', on_error_stop => 0);

owner(q{CREATE TABLE t (id int PRIMARY KEY, tenant int, secret text); SELECT outbox.capture('t', columns => '{id}')});
$writer->query_safe('INSERT INTO t SELECT generate_series(1, 10), 1');
owner('ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (tenant, id)');
$writer->query('INSERT INTO t VALUES (1, 2)');
$writer->quit;
is(owner('SELECT count(*) FROM t'), 10, 'a write fails after the primary key was widened');
like(error_of('ALTER TABLE t RENAME TO u; DELETE FROM u'), qr/was dropped or widened.*HINT:.*capture\(\) again/s,
	'... also under another name, and with the remedy');
like(error_of(q{SELECT outbox.capture('u', 't')}), qr/omits columns/, 'a second capture() cannot forget columns');
owner(q{SELECT outbox.capture('u', 't', columns => '{id}')});
is(events_of('INSERT INTO u VALUES (1, 2)'), '2:1', 'after the remedy, the aggregate has the new key');

owner(q{CREATE TABLE w (id int PRIMARY KEY, tenant int); SELECT outbox.capture('w')});
$writer = $node->background_psql('shop', on_error_stop => 0);
$writer->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
owner('ALTER TABLE w DROP CONSTRAINT w_pkey, ADD PRIMARY KEY (tenant, id)');
$writer->query('INSERT INTO w VALUES (1, 1); COMMIT; INSERT INTO w VALUES (1, 2)');
$writer->quit;
is(owner('SELECT count(*) FROM w'), 0, 'an old snapshot does not hide the wider key');

owner("$PARTITIONED; SELECT outbox.capture('parts')");
like(error_of('TRUNCATE part_1'), qr/cannot truncate table "part_1"/, 'a partition refuses TRUNCATE');
owner(q{SELECT outbox.capture('parts', on_truncate => 'event')});
is(events_of('TRUNCATE parts; TRUNCATE part_2; TRUNCATE parts'), "parts\npart_2\nparts",
	'... or each TRUNCATE makes one event');
is(events_of('ALTER TABLE parts DETACH PARTITION part_1; TRUNCATE part_1'), '', 'a detached partition makes none');
owner(q{SELECT outbox.uncapture('parts')});
is(owner(q{SELECT count(*) FROM pg_proc WHERE proname ~ '^outbox_capture_.*parts'}), 0, 'uncapture() leaves nothing');
owner('DROP TABLE parts, part_1');

# Which job comes first is chance. A list that has the rows last gives the worst order.
delete $ENV{PGAPPNAME};
$node->safe_psql('postgres', q{SELECT outbox.grant_producer('owner'); GRANT CREATE ON SCHEMA public TO owner});
foreach my $db (qw(postgres shop))
{
	my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';

	source_sql($node, 'owner', qq{$PARTITIONED; INSERT INTO parts SELECT generate_series(1, 1000);
		SELECT outbox.capture('parts');
		SELECT outbox.adopt('parts', aggregate_type => '''part''', aggregate_id => 'id', event_type => '''made''',
			payload => 'id::text', backlog => 'false')}, $db);
	$node->safe_psql($db, q{SELECT outbox.guard('parts', 'parts')}) if $db eq 'postgres';
	$node->safe_psql($db, "CREATE DATABASE copy_$db");
	# A dump from a pipe has no sizes, so the restore does not begin with the rows.
	system_or_bail('sh', '-c', 'pg_dump -Fc "$0" | cat >"$1"', $node->connstr($db), $dump);
	$node->command_ok([ 'pg_restore', '-j', 2, '-d', "copy_$db", $dump ], "$db: rows come after the triggers");
	is($node->safe_psql("copy_$db", q{SELECT count(*), (SELECT count(*) FROM outbox.events WHERE aggregate_id <> '*'
		AND aggregate_type ~ 'part') FROM parts}), '1000|0', '... are all restored, and make no events');
	$node->safe_psql("copy_$db", 'SET session_replication_role = replica; DELETE FROM parts');
	$node->command_fails_like([ qw(pg_restore -a -t part_2 -d), "copy_$db", $dump ], qr/restore cannot publish/,
		'... but rows for an existing partition are refused');
}

check_no_crash($node);
done_testing();
