# outbox.erase() on a sidecar erases its source, and holds for a restored source, a restored sidecar and a new one.
# The source's clock is ahead of the sidecar's.

use strict;
use warnings;

use Cwd qw(abs_path);
use FindBin;
use IPC::Run;
use OutboxBridge;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('sidecar', nats => $nats);
my $source = new_source('source');
my $WITH_DATA = q{SELECT string_agg(event_type, ' ' ORDER BY position) FROM outbox.events WHERE payload IS NOT NULL};
my $clock = PostgreSQL::Test::Utils::tempdir('clock') . '/shift';

# Sets the source's clock for its next start.
sub set_clock
{
	my ($seconds) = @_;

	unlink($clock);
	return append_to_file($clock, pack('q', $seconds * 1_000_000));
}

sub start
{
	my ($server) = @_;

	return $server->start if $server != $source;
	local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = ($clock, abs_path("$FindBin::RealBin/../../tools/build/clockshift.so"));
	return $server->start;
}

sub copy_data
{
	my ($server) = @_;

	$server->stop;
	system('cp', '-a', $server->data_dir, $server->data_dir . '.copy') == 0 or die 'cp';
	return start($server);
}

sub restore_data
{
	my ($server) = @_;
	my $data = $server->data_dir;

	$server->stop;
	rename($data, "$data.old") and rename("$data.copy", $data) or die "rename: $!";
	return start($server);
}

put($source, 'ann', 'first'), put($source, 'bob', 'kept');
bridge_to($node, 'postgres', $source);
wait_logged($node, 'postgres', 'first kept') && wait_published($node, 'postgres') or die 'not published';
source_sql($source, 'owner', 'ANALYZE outbox.source_event');
set_clock(600);
copy_data($_) foreach $source, $node;

my $SIDECAR = q{FROM pg_stat_activity WHERE usename = 'sidecar'};
$source->safe_psql('postgres', 'ALTER ROLE sidecar NOLOGIN');
wait_for_query($source, 'postgres', "SELECT count(pg_terminate_backend(pid)) = 0 $SIDECAR") or die 'the sidecar stays';
put($source, 'ann', 'unread');
my $call = IPC::Run::start(
	[ 'psql', '-XAtq', '-d', $node->connstr('postgres'), '-c', q{SELECT place, remaining FROM outbox.erase('order', 'ann') WHERE place ~ '^s' ORDER BY 1} ],
	'>', \my $result);
wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.erasures') or die 'no record';
$source->safe_psql('postgres', 'ALTER ROLE sidecar LOGIN');
$call->finish;
is($result, "source|0\nstream OUTBOX|0\n", 'the source confirms the erasure');
is(source_sql($source, 'owner', q{SELECT string_agg(event_type, ' ') FROM outbox.source_event}), 'kept', 'it has only the other aggregate');
is(source_sql($source, 'owner', q{SELECT string_agg(attname, ' ') FROM pg_stats WHERE tablename = 'source_event' AND attname IN ('n', 'headers', 'payload')}),
	'n', 'and no samples of the data');

restore_data($node);
ok(wait_for_query($node, 'postgres', $WITH_DATA, expected => 'kept'), 'a restored sidecar learns of the erasure');

$node->stop;
restore_data($source);
put($source, 'ann', 'later');
$node->start;
ok(wait_source($source, 'kept later'), 'a restored source is erased again');
ok(wait_logged($node, 'postgres', 'first kept later'), 'the reread adds only the later event');

$node->safe_psql('postgres', 'SELECT outbox.unbridge(); CREATE DATABASE next');
$node->safe_psql('next', 'CREATE EXTENSION outbox');
$node->safe_psql('next', q{SELECT outbox.enqueue('order', 'ann', 'own', '{}')});
wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type ~ 'bridge'});
end_lease($source);
bridge_to($node, 'next', $source);
ok(wait_logged($node, 'next', 'own kept later'), 'a new sidecar gets no erased event');
is($node->safe_psql('next', 'SELECT aggregate_id, at_source FROM outbox.erasures'), 'ann|t', 'and has the record');
is($node->safe_psql('next', $WITH_DATA), 'own kept later', 'which leaves a later event of its own alone');

# The sidecars take turns, and the one that erases has the lower positions.
sub hand_over
{
	my ($from, $to) = @_;

	$node->safe_psql($from, 'SELECT outbox.unbridge()');
	wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type ~ 'bridge'});
	end_lease($source);
	return bridge_to($node, $to, $source);
}

put($source, 'dan', 'ahead');
wait_logged($node, 'next', 'own kept later ahead') or die 'not read';
$node->safe_psql('postgres', q{SELECT outbox.erase('order', 'dan')});
put($source, 'dan', 'after');
wait_logged($node, 'next', 'own kept later ahead after') or die 'not read';
hand_over('next', 'postgres');
wait_for_query($node, 'postgres', 'SELECT bool_and(at_source) FROM outbox.erasures') or die 'not confirmed';
hand_over('postgres', 'next');
ok(wait_for_query($node, 'next', $WITH_DATA, expected => 'own kept later after'), 'another sidecar erases what it had read before the call');

$node->append_conf('postgresql.conf', "outbox.envelope = 'bare'\noutbox.subject_template = 'outbox.{aggregate_type}.{event_path}'");
$node->restart;
put($source, 'eve', 'trimmed');
bridge_to($node, 'next', $source, '0');
wait_source($source, '') or die 'not trimmed';
hand_over('next', 'postgres');
like($node->safe_psql('postgres', q{SELECT remaining, detail FROM outbox.erase('order', 'eve') WHERE place = 'stream OUTBOX'}),
	qr/^\|messages that name no aggregate/, 'a bare message of another sidecar is reported');

# The sidecar's clock is ahead of the source's.
$source->stop;
set_clock(-600);
start($source);
put($source, 'fay', 'read');
wait_for_query($node, 'postgres', q{SELECT count(*) = 1 FROM outbox.events WHERE aggregate_id = 'fay'}) or die 'not read';
$node->safe_psql('postgres', 'SELECT outbox.unbridge()');
like(
	$node->safe_psql('postgres', q{SELECT place, remaining, detail FROM outbox.erase('order', 'fay') WHERE place ~ '^s'}),
	qr/^stream OUTBOX\|\|messages that name no aggregate.*\nsource\|\|the bridge is removed/,
	'without its bridge, a sidecar still reports that message, and the source');
put($source, 'fay', 'then');
bridge_to($node, 'postgres', $source);
wait_for_query($node, 'postgres', 'SELECT bool_and(at_source) FROM outbox.erasures') or die 'not confirmed';
is(source_sql($source, 'owner', q{SELECT event_type FROM outbox.source_event WHERE aggregate_id = 'fay'}),
	'then', 'the next bridge erases the source as far as the last one had read');

my $rows_read = $node->safe_psql(
	'next', q{
	BEGIN;
	SELECT FROM outbox.bridge_erased((
		SELECT jsonb_build_object('erasures', jsonb_agg(jsonb_build_object(
			'type', '61', 'id', encode(i::text::bytea, 'hex'), 'by', '61', 'at', now(), 'call', gen_random_uuid())))
		FROM generate_series(1, 200) i));
	SELECT sum(pg_stat_get_xact_tuples_returned(c.oid)) FROM pg_class c WHERE c.relname ~ '^erasures';
	ROLLBACK});
cmp_ok($rows_read =~ s/\s//gr, '<', 2000, 'a sidecar finds each erasure by its key, and does not read all others');

check_no_crash($node);
done_testing();
