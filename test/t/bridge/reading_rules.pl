# The rules by which a source is read: see src/bridge/README.md.

use strict;
use warnings;

use OutboxBridge;
use OutboxHealth;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('sidecar', nats => $nats, extra => "wal_writer_delay = 10s\nbgwriter_lru_maxpages = 0\n");
my $source = new_source('source', allows_streaming => 1,
	extra => "autovacuum = off\nwal_writer_delay = 10s\nbgwriter_lru_maxpages = 0\n");
create_health_waits($node, 'postgres');
source_sql($source, 'owner', 'ALTER DATABASE shop SET synchronous_commit = off');
my $all = '';

sub arrives
{
	my ($types, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	$all = join(' ', grep { length } $all, $types);
	return ok(wait_logged($node, 'postgres', $all) && wait_published($node, 'postgres'), $name);
}

sub prepare
{
	my ($aggregate, $type) = @_;

	return source_sql($source, 'app', "BEGIN; SELECT outbox.enqueue('order', '$aggregate', '$type', '{}'); PREPARE TRANSACTION '$type'");
}

# TURN
prepare(1, 'early');
my ($waited) = sqlstates($source, 'shop', q{SET LOCAL lock_timeout = 10; SELECT outbox.enqueue('order', '1', 'overtakes', '{}')});
is($waited->[0], '55P03', 'no event overtakes an uncommitted one of its aggregate');

put($source, 3, 'known');
prepare(3, 'second');
($waited) = sqlstates($source, 'shop',
	q{SET LOCAL lock_timeout = 10; SELECT outbox.enqueue('order', '3', 'overtakes', '{}')});
is($waited->[0], '55P03', 'nor if the aggregate has had an event before');
source_sql($source, 'app', q{ROLLBACK PREPARED 'second'});

# XIP
bridge_to($node, 'postgres', $source);
put($source, 2, 'late');
arrives('known late', 'an open transaction holds up no other aggregate');
source_sql($source, 'app', q{COMMIT PREPARED 'early'});
arrives('early', 'its event arrives after its commit');

# FLUSH
put($source, 1, 'asynchronous');
arrives('asynchronous', 'an asynchronous commit arrives');
$source->stop('immediate');
reason('critical', 'source_unreachable', 'has not been read');
$source->start;
is($source->safe_psql('shop', q{SELECT count(*) FROM outbox.source_event WHERE event_type = 'asynchronous'}), 1, 'and no crash undoes it then');
healthy('the source is back');

$source->safe_psql('shop', q{ALTER SYSTEM SET synchronous_standby_names = 'away'; SELECT pg_reload_conf()});
wait_for_query($source, 'shop', 'SHOW synchronous_standby_names', expected => 'away') or die 'no reload';
# Commits wait only when the checkpointer has read the setting.
$source->safe_psql('shop', 'CHECKPOINT');
put($source, 1, 'replicated');
ok(wait_for_query($source, 'shop',
		q{SELECT count(*) > 0 FROM pg_stat_activity WHERE usename = 'sidecar' AND wait_event = 'SyncRep'}),
	'a read waits for a synchronous standby, even if the writer has not');
is(logged($node, 'postgres'), $all, 'so the sidecar has no event that a failover would undo');
$source->safe_psql('shop', 'ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()');
arrives('replicated', 'the event arrives when the wait ends');

put($source, 1, 'reported');
wait_finished($source) or die 'not finished';
$node->stop('immediate');
$source->stop;
$node->start;
arrives('reported', 'a crash of the sidecar undoes nothing that it has reported');
$source->start;

# A page whose commit fails
source_sql(
	$source, 'owner', q{
	CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no commit'; END $$;
	CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON outbox.source_receipt INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refuse()});
put($source, 1, 'uncommitted');
reason('critical', 'source_unreachable', 'no commit');
is(logged($node, 'postgres'), $all, 'a page counts only once the source has committed');
source_sql($source, 'owner', 'DROP FUNCTION refuse CASCADE');
arrives('uncommitted', 'it is read again');

# Renewal
bridge_to($node, 'postgres', $source, '0');
ok(wait_source($source, ''), 'the source is empty');
my $xid = source_sql($source, 'app', q{BEGIN; SELECT pg_current_xact_id() FROM outbox.enqueue('order', '1', 'undone', '{}'); ROLLBACK});
ok(wait_for_query($source, 'shop', "SELECT bool_or(pg_visible_in_snapshot('$xid', seen)) FROM outbox.source_receipt"),
	'the cursor of a quiet source moves past rolled-back events');

# RESTORE: the source returns to a copy, and uses its transaction ids again.
bridge_to($node, 'postgres', $source);
put($source, 1, 'kept');
arrives('kept', 'an event before the copy');
$source->stop;
my $data = $source->data_dir;
system('cp', '-a', $data, "$data.copy") == 0 or die 'cp';
$source->start;
source_sql($source, 'app', 'SELECT pg_current_xact_id();' x 50);
put($source, 1, 'forgotten');
arrives('forgotten', 'an event after the copy');
$source->stop;
rename($data, "$data.old") and rename("$data.copy", $data) or die "rename: $!";
$source->start;
put($source, 1, 'new');
arrives('new', 'after a rewind, new events arrive and known ones are skipped');
reason('warning', 'source_rewound', 'read again');
wait_bridge($node, 'postgres', 'saved');
$node->safe_psql('postgres', 'SELECT outbox.unbridge()');
bridge_to($node, 'postgres', $source);
like(reasons(), qr/source_rewound/, 'the alarm outlasts the bridge');
$node->safe_psql('postgres', 'CREATE DATABASE successor');
wait_bridge($node, 'postgres', q{state = 'active' AND saved});
$node->safe_psql('successor', 'CREATE EXTENSION outbox');
bridge_to($node, 'successor', $source);
ok(wait_bridge($node, 'successor', 'rewound_at IS NOT NULL'), 'and an empty sidecar gets it from the source');
is($node->safe_psql('postgres', 'SELECT outbox.forget_bridge_alarm()'), 't', 'the alarm stays until it is forgotten');
ok(wait_bridge($node, 'successor', 'rewound_at IS NULL'), 'which ends it on the other sidecar too');

sub change_receipt
{
	my ($assignments) = @_;

	return source_sql($source, 'owner', qq{
		BEGIN;
		LOCK outbox.source_version;
		UPDATE outbox.source_receipt SET $assignments, xid = pg_current_xact_id()
		WHERE id = (SELECT max(id) FROM outbox.source_receipt);
		COMMIT});
}

sub await_both
{
	my ($query) = @_;

	wait_for_query($node, $_, $query) or die "not true in $_: $query" foreach qw(postgres successor);
	return;
}

# Both sidecars notice this rewind, because the source stays behind their receipts for long.
wait_finished($source) or die 'not finished';
change_receipt('id = id + 10000');
put($source, 1, 'ahead');
arrives('ahead', 'an event with a much later receipt');
wait_finished($source) or die 'not finished';
await_both(q{SELECT (progress#>'{receipt, id}')::bigint > 10000 FROM outbox.bridge_source});
change_receipt('id = id - 5000, at = clock_timestamp(), follows = NULL');
await_both(q{SELECT configuration ? 'rewound' FROM outbox.bridge_saved});
await_both('SELECT rewound_at IS NOT NULL FROM outbox.bridge_status');
$node->safe_psql('postgres', 'SELECT outbox.forget_bridge_alarm()');
await_both(q{SELECT NOT configuration ? 'rewound' FROM outbox.bridge_saved});
is($node->safe_psql('successor', 'SELECT rewound_at FROM outbox.bridge_status'), '',
	'a spare that noticed the rewind itself forgets it too');
$node->safe_psql('postgres', 'DROP DATABASE successor WITH (FORCE)');
healthy('after the rewind');

# A dump brings the receipts with another xmin, and events with transaction ids that are yet to come.
source_sql(
	$source, 'owner', q{
	BEGIN;
	LOCK outbox.source_receipt;
	UPDATE outbox.source_receipt SET id = id;
	SELECT outbox.enqueue('order', '1', 'restored', '{}');
	UPDATE outbox.source_event SET xid = '4000000000' WHERE event_type = 'restored';
	COMMIT});
arrives('restored', 'events of a dump arrive');

source_sql($source, 'owner', 'UPDATE outbox.source_version SET protocol = 3');
reason('critical', 'source_unreachable', 'different protocols');
$source->stop;
$source->set_standby_mode;
$source->start;
reason('critical', 'source_unreachable', 'standby');

check_no_crash($node);
done_testing();
