# All databases share the table of aggregate locks. No transaction keeps more of
# it than it needs, and none stops the small transactions of others. There is no
# relay here that could clean up.

use strict;
use warnings;

use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.max_open_aggregates = 1000\noutbox.workers = 0\n");

$node->safe_psql('postgres', 'CREATE DATABASE other');
$node->safe_psql('other', 'CREATE EXTENSION IF NOT EXISTS outbox');

sub events
{
	my ($type, $count) = @_;

	return "SELECT count(outbox.enqueue('$type', i::text, 'e', '{}')) FROM generate_series(1, $count) i;";
}

# Returns the error, or an empty string.
sub error_of
{
	my ($db, $sql) = @_;

	return ($node->psql($db, $sql))[2];
}

my $big = $node->background_psql('postgres');

$big->query_safe(q{
	BEGIN;
	DO $$
	BEGIN
		PERFORM outbox.enqueue('big', i::text, 'e', '{}') FROM generate_series(1, 1001) i;
		RAISE 'there is no limit';
	EXCEPTION WHEN out_of_memory THEN
	END $$});
is(error_of('other', events('small', 1000)), '', 'a rollback to a savepoint frees the table');

$big->query_safe(events('big', 1000));
my $xid = $big->query_safe('SELECT pg_current_xact_id()');
is(error_of('other', events('small', 64)), '', 'small transactions go on while the table is full');
like(error_of('other', events('small', 65)), qr/too many aggregates.*Transaction $xid holds 1000 of them/s, 'a larger one is told who has filled it');
$big->query_safe('ROLLBACK');
like(error_of('other', events('small', 1001)), qr/This transaction holds 1000 of them/, '... also if it has done so itself');

$node->safe_psql('postgres', 'BEGIN;' . events('prepared', 1000) . q{PREPARE TRANSACTION 'big'});
like(error_of('other', events('small', 1000)), qr/too many aggregates/, 'a prepared transaction keeps its locks');
$node->safe_psql('postgres', q{ROLLBACK PREPARED 'big'});
is(error_of('other', events('small', 1000)), '', '... and they are free after its end');

# The watermark stays below every position that an open transaction may still commit.
$big->query_safe('BEGIN; SAVEPOINT s;' . events('gone', 1) . 'ROLLBACK TO s');
$node->safe_psql('postgres', events('later', 1));
$node->safe_psql('postgres', 'SELECT outbox.settle(array_agg(position)) FROM outbox.claim()');
ok(wait_for_query($node, 'postgres',
		'DO $$ BEGIN PERFORM outbox.claim(); END $$; SELECT (SELECT max(position) FROM outbox.watermark) >= (SELECT max(position) FROM outbox.log)'),
	'events that were rolled back to a savepoint do not hold the watermark');
$big->query_safe('COMMIT');
$big->quit;

my $id = q{event_id => '00000000-0000-4000-8000-000000000001', on_conflict => 'return'};
my $twin = "SET lock_timeout = '100ms'; SELECT outbox.enqueue('twin', '1', 'e', '{}', $id)";

$node->safe_psql('postgres', qq{
	BEGIN;
	SAVEPOINT s; SELECT outbox.enqueue('kept', '1', 'e', '{}', $id); RELEASE s;
	SAVEPOINT t; SELECT outbox.enqueue('gone', '1', 'e', '{}'); ROLLBACK TO t;
	PREPARE TRANSACTION 'small'});
foreach my $when ('before', 'after')
{
	$node->restart if $when eq 'after';
	like(error_of('postgres', "SET lock_timeout = '100ms';" . events('kept', 1)), qr/lock timeout/, "$when a restart, a released savepoint's aggregate is locked");
	like(error_of('postgres', $twin), qr/lock timeout/, '... and so is its event_id');
	is(error_of('postgres', "SET lock_timeout = '10s';" . events('gone', 1)), '', '... but not a rolled-back one');
}
$node->safe_psql('postgres', q{ROLLBACK PREPARED 'small'});
$node->safe_psql('postgres', $twin);
is($node->safe_psql('postgres', q{SELECT count(*) FROM outbox.events WHERE aggregate_type = 'twin'}), 1, 'the event_id is free after the rollback');

check_no_crash($node);
done_testing();
