# outbox.verify() tells what a stream's own limits have removed from what is missing, and says where it can't.

use strict;
use warnings;

use OutboxSql;
use OutboxStreams qw(ask make_stream stored $QUICK_RETRIES);
use OutboxTest;
use OutboxVerify qw(publish counts_are server_programs delete_messages);
use Test::More;

my ($nats, $node);
my $second = 1_000_000_000;
my %streams = (
	COUNT => { max_msgs => 100 },
	SHARED => { max_msgs => 10 },
	ROOMY => { max_msgs => 1000, max_bytes => 10_000_000, max_age => 3600 * $second },
	BYTES => { max_bytes => 20_000 },
	AGE => { max_age => $second, duplicate_window => $second },
	SUBJECT => { max_msgs_per_subject => 5 },
	INTEREST => { retention => 'interest' },
	QUEUE => { retention => 'workqueue' });
my %newer_streams = (
	TTL => { allow_msg_ttl => \1 },
	LATER => { allow_msg_schedules => \1 });

sub stream_has
{
	my ($stream, $expected, $name, $more) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return counts_are($node, "stream => '$stream'" . ($more ? ", $more" : ''), "$stream $expected", $name);
}

sub by_count
{
	publish($node, 'count', 300, aggregates => 1);
	stream_has('COUNT', 'checked=300 expired=200', 'max_msgs makes events expire, and they are not repaired', 'repair => true');
	delete_messages($nats, 'COUNT', 201, 230, 231, 300);
	stream_has('COUNT', 'checked=300 missing=4 expired=200', 'messages that were deleted from a full stream are missing');
	$nats->tool('purge', 'COUNT');
	stream_has('COUNT', 'checked=300 missing=100 expired=200 repaired=100', 'so is what it had before a purge', 'repair => true');
	stream_has('COUNT', 'checked=300 expired=200', 'the repair has brought back those');

	publish($node, 'shared', 10, aggregates => 1);
	$nats->tool('publish', 'shared.stranger', 'text') foreach 1 .. 3;
	stream_has('SHARED', 'checked=10 expired=3', 'messages of others displace events');
	$nats->tool('purge', 'SHARED');
	stream_has('SHARED', 'checked=10 missing=7 unverifiable=3', 'after a purge it is unknown where those messages were');

	publish($node, 'roomy', 50);
	ask($nats, 'STREAM.PURGE.ROOMY', { keep => 20 });
	stream_has('ROOMY', 'checked=50 missing=30', 'limits that were not reached explain no purge of the oldest messages');
	$nats->tool('purge', 'ROOMY');
	stream_has('ROOMY', 'checked=50 missing=50', 'nor one of all');
	return;
}

sub by_other_limits
{
	publish($node, 'bytes', 200, aggregates => 1);

	my $gone = 200 - stored($nats, 'BYTES');

	stream_has('BYTES', "checked=200 expired=$gone", 'max_bytes makes events expire');
	delete_messages($nats, 'BYTES', 190, 195);
	stream_has('BYTES', "checked=200 missing=2 expired=$gone", 'but not those in the middle');

	ok(wait_for_query($node, 'postgres', q{SELECT max(published_at) < now() - interval '1 s' FROM outbox.events WHERE aggregate_type = 'age'})
		  && wait_until(60, sub { stored($nats, 'AGE') == 0 }), 'a stream has emptied by age');
	stream_has('AGE', 'checked=20 expired=20', 'max_age makes events expire', 'repair => true');

	publish($node, 'subject', 8);
	stream_has('SUBJECT', 'checked=8 unverifiable=3', 'what max_msgs_per_subject may have removed is unverifiable', 'repair => true');
	foreach my $stream (qw(INTEREST QUEUE))
	{
		publish($node, lc($stream), 7);
		stream_has($stream, 'checked=7 unverifiable=7', "$stream: its events are unverifiable", 'repair => true');
	}
	is(stored($nats, 'QUEUE'), 7, 'and none was consumed or sent again');
	return;
}

sub by_their_own_time
{
	my $schedule = q{headers => '{"Nats-Schedule": "@not_before"}', not_before => now() + };

	publish($node, 'ttl', 3, more => q{headers => '{"Nats-TTL": "1s"}'});
	publish($node, 'ttl', 2, more => q{headers => '{"Nats-TTL": "1h"}'});
	publish($node, 'later', 2, more => "$schedule interval '1 h', event_id => gen_random_uuid()");
	sql("SELECT outbox.enqueue('later', 'soon', 'e', '{}', $schedule interval '2 s', event_id => gen_random_uuid())");
	ok(wait_published($node, 'postgres') && wait_until(60, sub { grep { $_->{subject} eq 'later.later.e' } $nats->dump('LATER') }), 'a scheduled event is due');
	stream_has('LATER', 'checked=3', 'scheduled events are found before and after their time');
	delete_messages($nats, 'LATER', 1);
	stream_has('LATER', 'checked=3 missing=1', 'a lost schedule is not sent before its time', 'repair => true');

	ok(wait_for_query($node, 'postgres', q{SELECT max(published_at) < now() - interval '1 s' FROM outbox.events WHERE aggregate_type = 'ttl'})
		  && wait_until(60, sub { stored($nats, 'TTL') == 2 }), 'messages have outlived their time');
	delete_messages($nats, 'TTL', 5);
	stream_has('TTL', 'checked=5 missing=1 expired=3', 'each event expires by its own time to live');
	return;
}

my $round = 0;
foreach my $program (server_programs())
{
	my $is_newest = defined $program && $program eq ($ENV{NEWER_NATS_SERVER} // '');
	my %all = (%streams, $is_newest ? %newer_streams : ());

	note('nats-server: ' . ($program // 'that of PATH'));
	$nats = OutboxNats->start(program => $program);
	make_stream($nats, $_, subjects => ["\L$_.>"], %{ $all{$_} }) foreach keys %all;
	$node = new_cluster('node' . ++$round, nats => $nats, extra => "$QUICK_RETRIES\noutbox.connect_timeout = 20s", create_extension => 0);
	use_node($node);
	sql('BEGIN; CREATE EXTENSION outbox; ' . join('', map { "SELECT outbox.route('\L$_\E', '$_');" } keys %all) . 'COMMIT');
	publish($node, 'age', 20);
	by_count();
	by_other_limits();
	by_their_own_time() if $is_newest;
	check_no_crash($node);
	$node->stop;
	$nats->stop;
}
done_testing();
