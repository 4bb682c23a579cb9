# outbox.erase() beside retention, a replay, an open transaction and a broker that is away, and when it is killed.

use strict;
use warnings;

use OutboxArchive;
use OutboxTest;
use Test::More;

needs_test_points();

my $nats = OutboxNats->start;
my $directory = archive_directory();
my $node = new_cluster('main', nats => $nats, extra => "max_prepared_transactions = 2\noutbox.archive_directory = '$directory'\n");

sub sql { return $node->safe_psql('postgres', $_[0]) }
sub put { return sql(qq{SELECT count(outbox.enqueue('customer', '$_[0]', 'changed', '"secret-$_[0]"')) FROM generate_series(1, $_[1])}) }
sub stored { my ($id, $stream) = @_; return scalar grep { $_->{payload} =~ /secret-$id/ } $nats->dump($stream // 'OUTBOX') }
sub unfinished { return sql("SELECT string_agg(place, ', ') FROM outbox.erase('customer', '$_[0]') WHERE remaining IS DISTINCT FROM 0 AND place <> 'archive files'") }

sub in_background
{
	my ($query) = @_;

	return IPC::Run::start([ 'psql', '-X', '-d', $node->connstr('postgres'), '-c', $query ], '>', \my $out, '2>&1');
}

create_test_points($node, 'postgres');

put($_, 2) foreach qw(ann bob);
wait_published($node, 'postgres');
arm($node, 'postgres', 'archive-written');
my $purge = in_background(q{SELECT outbox.purge(older_than => '0')});
wait_at_point($node, 'postgres', 'archive-written') or die 'no archive';
is(unfinished('ann'), '', 'an aggregate is erased while its range is being archived');
release($node, 'postgres', 'archive-written');
$purge->finish;
purge_all($node, 'postgres');
is(join(' ', map { $_->{payload} // '' } archived_events($directory)) =~ s/[^a-z-]+/ /gr, ' secret-bob secret-bob ', 'the range is written again, without its data');

put('cat', 40), put('dan', 1);
wait_published($node, 'postgres');
sql(q{SELECT outbox.replay(target_stream => 'AGAIN', target_prefix => 'again', rate => 1)});
wait_until(30, sub { ($nats->info('AGAIN') // {})->{messages} }) or die 'no replay';
is(unfinished('cat'), '', 'an aggregate is erased while it is being replayed');
ok(wait_for_query($node, 'postgres', q{SELECT state = 'done' AND done = total FROM outbox.replays}), 'the replay ends as done');
is(stored('cat', 'AGAIN') . stored('dan', 'AGAIN'), '01', 'and has sent only the other aggregate since');

arm($node, 'postgres', 'erase-read-stream');
my $call = in_background(q{SELECT outbox.erase('customer', 'dan')});
wait_at_point($node, 'postgres', 'erase-read-stream') or die 'no scan';
sql(q{SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'outbox replay'});
release($node, 'postgres', 'erase-read-stream');
$call->finish;
is(sql('SELECT missing, repaired FROM outbox.verify(repair => true)') . stored('dan'), '0|01', 'a call that is killed leaves messages');
is(unfinished('dan') . stored('dan') . stored('dan', 'AGAIN'), '00', 'the next call deletes them');

sql(q{BEGIN; SELECT outbox.enqueue('customer', 'eve', 'changed', '"secret-eve"'); PREPARE TRANSACTION 'p'});
is(unfinished('eve'), 'open transactions', 'a prepared transaction is reported');
sql(q{COMMIT PREPARED 'p'});
is(unfinished('eve') . stored('eve'), '0', 'and is erased by the next call');

sql(q{CREATE FUNCTION fail(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$BEGIN RAISE 'bad %', m.payload; END$$;
	SELECT outbox.subscribe('OUTBOX', 'failing', 'fail', subject => 'outbox.customer.gus.>', max_attempts => 1000)});
put('gus', 1);
wait_for_query($node, 'postgres', q{SELECT last_error ~ 'secret-gus' FROM outbox.subscriptions}) or die 'no failure';
is(unfinished('gus') . sql(q{SELECT count(*) FROM outbox.subscriptions WHERE last_error ~ 'secret'}), '0', "a handler's error is erased");
ok(wait_for_query($node, 'postgres', 'SELECT held = 0 FROM outbox.subscriptions'), 'and its message is not tried again');

$nats->freeze;
put('fay', 3);
wait_for_query($node, 'postgres', 'SELECT EXISTS (SELECT FROM outbox.in_flight_positions())') or die 'nothing in flight';
$call = in_background(q{SELECT outbox.erase('customer', 'fay')});
wait_for_query($node, 'postgres', q{SELECT count(*) > 0 FROM outbox.discarded_events WHERE aggregate_id = 'fay'}) or die 'no discard';
$nats->thaw;
$call->finish;
is(stored('fay'), 0, 'an event in flight is waited for, and deleted');

$nats->stop;
is(unfinished('bob'), 'stream AGAIN, stream OUTBOX', 'streams that cannot be reached are reported');

check_no_crash($node);
done_testing();
