# outbox.erase() beside retention, a replay, a repair, an open transaction and a broker that is away or refuses, and when
# it is killed. The broker is the newest nats-server, if there is one.

use strict;
use warnings;

use OutboxArchive;
use OutboxDocs;
use OutboxSql;
use OutboxStreams qw(make_stream);
use OutboxTest;
use OutboxVerify qw(delete_messages);
use Test::More;

needs_test_points();

sub users { return "users: [ { user: admin, password: secret }\n{ user: outbox, password: secret\n$_[0]} ]" }

my $nats = OutboxNats->start(program => $ENV{NEWER_NATS_SERVER} || undef, user => 'admin', password => 'secret', authorization => users(''));
my $has_schedules = $nats->minor_version >= 12;
my $directory = archive_directory();

make_stream($nats, 'OUTBOX', subjects => ['outbox.>'], $has_schedules ? (allow_msg_schedules => \1) : ());
my $node = new_cluster('main', nats => $nats, extra => <<"CONF");
outbox.nats_url = '@{[ $nats->url =~ s/admin/outbox/r ]}'
outbox.inbox_prefix = '_INBOX_outbox'
outbox.archive_directory = '$directory'
outbox.ack_timeout = 60s
outbox.connect_timeout = 60s
jit = off
CONF
use_node($node);

sub until_true { return wait_for_query($node, 'postgres', $_[0]) }
sub messages { my ($id, $stream) = @_; return grep { $_->{payload} =~ /secret-$id/ } $nats->dump($stream // 'OUTBOX') }
sub stored { return scalar(my @found = messages($_[0], $_[1])) }

sub unfinished
{
	my ($customer) = @_;

	return sql("SELECT string_agg(place, ', ') FROM outbox.erase('customer', '$customer')
		WHERE remaining IS DISTINCT FROM 0 AND place NOT IN ('archive files', 'NATS files')");
}

sub put
{
	my ($id, $count, $more) = @_;

	return sql(qq{SELECT count(outbox.enqueue('customer', '$id', 'changed', '"secret-$id"'@{[ $more // '' ]})) FROM generate_series(1, $count)});
}

# Returns a function that waits for the query's end, and returns its output.
sub in_background
{
	my ($query) = @_;
	my $out = '';
	my $psql = IPC::Run::start([ 'psql', '-XAtq', '-d', $node->connstr('postgres'), '-c', 'SET client_min_messages = error', '-c', $query ], '>', \$out, '2>&1');

	return sub { $psql->finish; return $out =~ s/\n\z//r };
}

# Starts a query, and lets it run until a process stands at a test point.
sub stop_at
{
	my ($point, $query) = @_;

	arm($node, 'postgres', $point);
	my $end = in_background($query);
	wait_at_point($node, 'postgres', $point) or die "nobody has come to $point";
	return sub { release($node, 'postgres', $point); return $end->() };
}

create_test_points($node, 'postgres');

# ---------------------------------------------------------------- retention

my $PURGE = q{SELECT outbox.purge(older_than => '0')};

put($_, 2) foreach qw(ann bob);
wait_published($node, 'postgres');
my $end = stop_at('archive-written', $PURGE);
is(sql(q{SELECT string_agg(place, ', ') FROM outbox.erase('customer', 'ann')
	WHERE remaining IS DISTINCT FROM 0 AND place <> 'NATS files'}),
	'archive files', 'an aggregate is erased while its range is being archived, and the archive is reported');
$end->();
purge_all($node, 'postgres');
is(join(' ', map { $_->{payload} // '' } archived_events($directory)) =~ s/[^a-z-]+/ /gr, ' secret-bob secret-bob ', 'the range is written again, without its data');

# With an archive, any erasure keeps the range. Without one, only the locks on the copied rows protect it.
sql(q{ALTER DATABASE postgres SET outbox.archive_directory = ''});
put('bob', 1);
wait_published($node, 'postgres');
put('kim', 1, q{, not_before => now() + interval '1 day'});
$end = stop_at('retire-copied', $PURGE);
my $call = in_background(q{SELECT count(*) FROM outbox.erase('customer', 'kim')});
until_true(
	q{SELECT EXISTS (SELECT FROM outbox.discarded_events WHERE aggregate_id = 'kim') AND (
		EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'outbox replay' AND wait_event_type = 'Lock')
		OR NOT EXISTS (SELECT FROM pg_stat_activity WHERE query ~ '^SELECT count.*outbox[.]erase'))}) or die 'the call neither waits nor ends';
$end->();
# The call gives up if the cleaner has stood still for long.
unfinished('kim') if $call->() =~ /lock timeout/;
is(sql(q{SELECT count(*), count(payload) FROM outbox.history('customer', 'kim')}), '1|0', 'an event that retention is carrying over is erased');
sql('ALTER DATABASE postgres RESET outbox.archive_directory');

# ---------------------------------------------------------------- replays and repairs

put('cat', 200), put('dan', 1);
wait_published($node, 'postgres');
sql(q{SELECT outbox.replay(target_stream => 'AGAIN', target_prefix => 'again', rate => 1)});
wait_until(30, sub { ($nats->info('AGAIN') // {})->{messages} }) or die 'no replay';
is(unfinished('cat'), '', 'an aggregate is erased while it is being replayed');
ok(until_true(q{SELECT state = 'done' AND done = total FROM outbox.replays}), 'the replay ends as done');
is(stored('cat', 'AGAIN') . stored('dan', 'AGAIN'), '01', 'and has sent only the other aggregate since');

my $REPAIR = 'SELECT missing, repaired FROM outbox.verify(repair => true)';

put($_, 1) foreach qw(hal ida jon);
wait_published($node, 'postgres');
$end = stop_at('verify-read-log', $REPAIR);
is(unfinished('hal'), 'replays', 'a verify that stands still is reported');
is($end->() . ' ' . stored('hal'), '0|0 0', 'it misses no event that was erased after it had read the log');

delete_messages($nats, 'OUTBOX', map { $_->{seq} } messages('(?:ida|jon)'));
sql('SELECT outbox.pause()');
$end = in_background($REPAIR);
until_true('SELECT count(*) = 2 FROM outbox.verify_findings') or die 'nothing is missing';
is(unfinished('ida'), '', 'a missing event is erased while its repair is paused');
sql('SELECT outbox.resume()');
is($end->() . ' ' . stored('ida') . stored('jon'), '2|1 01', 'the repair sends only the other one');

# ---------------------------------------------------------------- interruptions

$end = stop_at('erase-read-stream', q{SELECT outbox.erase('customer', 'dan')});
sql(q{SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'outbox replay'});
like($end->(), qr/^ERROR/m, 'a call fails if its worker is terminated');
$node->stop('immediate');
$node->start;
is(sql($REPAIR) . ' ' . stored('dan'), '0|0 1', 'after a crash, its messages are left');
is(unfinished('dan') . stored('dan') . stored('dan', 'AGAIN'), '00', 'the next call deletes them');

sql(q{BEGIN; SELECT outbox.enqueue('customer', 'eve', 'changed', '"secret-eve"'); PREPARE TRANSACTION 'p'});
is(unfinished('eve'), 'open transactions', 'a prepared transaction is reported');
sql(q{COMMIT PREPARED 'p'});
is(unfinished('eve') . stored('eve'), '0', 'and is erased by the next call');

sql(q{ALTER SYSTEM SET synchronous_standby_names = 'away'; SELECT pg_reload_conf()});
until_true(q{SELECT current_setting('synchronous_standby_names') = 'away'}) or die 'no reload';
# Commits wait only when the checkpointer has read the setting.
sql('CHECKPOINT');
$call = in_background(q{SELECT count(*) FROM outbox.erase('customer', 'nobody')});
ok(until_true(q{SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'}), 'the record waits for a synchronous standby');
sql(q{ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()});
$call->();

# ---------------------------------------------------------------- the broker

# From here on, the database knows only one stream.
sql('DELETE FROM outbox.replay_job');

SKIP:
{
	skip 'this nats-server has no schedules', 2 unless $has_schedules;
	put('lee', 2, q{, not_before => now() + interval '1 day', headers => '{"Nats-Schedule": "@not_before"}'});
	until_true(q{SELECT count(published_at) = 2 FROM outbox.history('customer', 'lee')}) or die 'not scheduled';
	$end = stop_at('erase-read-stream', q{SELECT remaining FROM outbox.erase('customer', 'lee') WHERE place = 'stream OUTBOX'});
	delete_messages($nats, 'OUTBOX', (messages('lee'))[0]{seq});
	is($end->(), 2, 'a scheduled message that has gone may have fallen due, so it does not count as deleted');
	is(unfinished('lee') . stored('lee'), '0', 'scheduled messages are deleted');
}

sql(q{CREATE FUNCTION fail(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$BEGIN RAISE 'bad %', m.payload; END$$;
	SELECT outbox.subscribe('OUTBOX', 'failing', 'fail', subject => 'outbox.customer.gus.>', max_attempts => 1000)});
put('gus', 1);
until_true(q{SELECT last_error ~ 'secret-gus' FROM outbox.subscriptions}) or die 'no failure';
is(unfinished('gus') . sql(q{SELECT count(*) FROM outbox.subscriptions WHERE last_error ~ 'secret'}), '0', "a handler's error is erased");
ok(until_true('SELECT held = 0 FROM outbox.subscriptions'), 'and its message is not tried again');

$nats->freeze;
put('fay', 3);
until_true('SELECT EXISTS (SELECT FROM outbox.in_flight_positions())') or die 'nothing in flight';
$call = in_background(q{SELECT erased, remaining FROM outbox.erase('customer', 'fay') WHERE place = 'unpublished events'});
until_true(q{SELECT count(*) > 0 FROM outbox.discarded_events WHERE aggregate_id = 'fay'}) or die 'no discard';
$nats->thaw;
is($call->() . ' ' . stored('fay'), '2|0 0', 'an event in flight is waited for, and deleted');

my $permissions = (grep { $_->{text} =~ /^permissions/ } blocks('docs/connecting.md'))[0]{text};
my $deletes = (grep { $_->{text} =~ /MSG\.DELETE/ } blocks('docs/personal-data.md'))[0]{text} =~ s/\s+//gr;
my $BOB = q{SELECT erased, remaining, detail FROM outbox.erase('customer', 'bob') WHERE place = 'stream OUTBOX'};

$nats->write_config(authorization => users($permissions =~ s/.*\Q$deletes\E.*//r));
$nats->restart;
like(sql($BOB), qr/^0\|3\|.*Permissions Violation.*\Q$deletes\E/, 'a missing permission is reported');
$nats->write_config(authorization => users($permissions));
$nats->restart;
is(sql($BOB) . stored('bob'), '3|0|0', "the manual's permissions are enough");
is(sql('SELECT count(*) FROM outbox.stream_loss'), 0, 'no deletion is taken for a loss');

$nats->stop;
like(sql($BOB), qr/^0\|\|.*connect/, 'a stream that cannot be reached is reported');

# The worker's part runs in this session too, so that its rows are counted.
sql(q{SELECT count(outbox.enqueue('customer', 'other' || i % 100, 'changed', '{}')) FROM generate_series(1, 3000) i; ANALYZE outbox.log});
cmp_ok(
	sql(
		q{BEGIN;
		SELECT FROM outbox.erase('customer', 'jon', dry_run => true);
		SELECT FROM outbox.erase_step(outbox.erase_start('customer', 'jon', false) || '{"data": true}');
		SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_xact_user_tables WHERE relname ~ '^log';
		COMMIT}) =~ s/\s//gr,
	'<', 300, 'the call reads hardly any rows of other aggregates');

# The requests exceed work_mem here, and each pass over them is counted.
cmp_ok(
	sql(
		q{BEGIN;
		SELECT FROM (SELECT count(outbox.enqueue('customer', 'max', 'changed', '{}')) AS n FROM generate_series(1, 3000)) c WHERE n = 0;
		SET LOCAL work_mem = '64kB'; SET LOCAL hash_mem_multiplier = 1; SET LOCAL enable_material = off;
		SELECT FROM outbox.erase_record(outbox.erase_start('customer', 'max', false));
		ANALYZE outbox.request;
		SELECT FROM outbox.erase_record(outbox.erase_start('customer', 'max', false));
		SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'request';
		ROLLBACK}) =~ s/\s//gr,
	'<', 30000, 'nor does it read the waiting discards once for each event');

check_no_crash($node);
done_testing();
