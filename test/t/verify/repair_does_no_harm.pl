# A repair makes no newer message give way, and an event that it can't send keeps no other from being sent.

use strict;
use warnings;

use IPC::Run;
use OutboxSql;
use OutboxStreams qw(ask make_stream stream_config stored $QUICK_RETRIES);
use OutboxTest;
use OutboxVerify qw(publish verified counts_are delete_messages);
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "$QUICK_RETRIES\noutbox.connect_timeout = 20s");
use_node($node);

sub payloads { my ($stream) = @_; return join(' ', map { $_->{payload} } $nats->dump($stream)) }
sub alarms { my ($stream) = @_; return sql("SELECT count(*) FROM outbox.stream_losses WHERE stream = '$stream'") }
sub unsent { return sql(q{SELECT count(*), min(detail) FROM outbox.verify_findings WHERE finding = 'missing' AND NOT repaired}) }

# The events of a stream have its name in lower case as their aggregate type.
sub route
{
	my ($stream, $config) = @_;

	sql("SELECT outbox.route('\L$stream\E', '$stream', '\L$stream\E.{aggregate_id}', stream_config => '$config')");
	wait_until(60, sub { stored($nats, $stream) == 0 }) or die "stream $stream was not created";
	return;
}

sub events { my ($stream, $count) = @_; return publish($node, lc($stream), $count, aggregates => 1) }

sub create_again
{
	my ($stream) = @_;
	my $config = stream_config($nats, $stream);

	ask($nats, "STREAM.DELETE.$stream");
	make_stream($nats, $stream, %$config);
	return;
}

sub repair_gives
{
	my ($stream, $expected, $name, $more) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return counts_are($node, "stream => '$stream', repair => true" . ($more ? ", $more" : ''), "$stream $expected", $name);
}

sub run_remedy
{
	my ($stream) = @_;

	wait_until(60, sub { alarms($stream) }) or die "the loss of $stream was not noticed";
	return sql('SET client_min_messages = error;' . sql("SELECT remedy FROM outbox.stream_losses WHERE stream = '$stream'"));
}

# ------------------------------------------------------ newer events stay

route('COUNT', '{"max_msgs": 100}');
events('COUNT', 400);
create_again('COUNT');
events('COUNT', 40);
repair_gives('COUNT', 'checked=300 expired=300', 'events after a range count against the limit', 'to_position => 300');
like(run_remedy('COUNT'), qr/^COUNT\|4\d\d\|60\|340\|0\|0\|0\|60$/, 'max_msgs: the remedy sends what fits');
is(payloads('COUNT'), join(' ', 1 .. 40, 341 .. 400), 'the new events stay, beside the newest of the old');
is(alarms('COUNT'), 0, 'and the alarm ends');

route('BYTES', '{"max_bytes": 40000}');
events('BYTES', 400);
create_again('BYTES');
events('BYTES', 40);
run_remedy('BYTES');
like(payloads('BYTES'), qr/^@{[ 1 .. 40 ]} 3\d\d .* 400$/, 'max_bytes: the same');
is(alarms('BYTES'), 1, 'copies are larger, so some events stay out, and the alarm stays');

sub advice { my ($stream) = @_; return sql("SELECT remedy FROM outbox.health() WHERE reason = 'stream_lost_events' AND detail ~ '^stream $stream '") }

route('UNSURE', '{"max_bytes": 40000}');
events('UNSURE', 400);
create_again('UNSURE');
$node->reload;
wait_until(60, sub { alarms('UNSURE') }) or die 'the loss was not noticed';
like(verified($node, q{stream => 'UNSURE'}), qr/missing=.*unverifiable=/, 'a verify finds missing events beside unverifiable ones');
like(advice('UNSURE'), qr/repair => true.*after newer/, 'health() still advises the repair');
like(advice('UNSURE'), qr/readers.*one at a time/, 'with the warnings of the manual');
run_remedy('UNSURE');
like(advice('UNSURE'), qr/forget_loss.*gives up/, 'and only then to forget the loss');

route('LATEST', '{"max_msgs_per_subject": 1}');
publish($node, 'latest', 5, aggregates => 5);
create_again('LATEST');
sql(q{SELECT outbox.enqueue_text('latest', i::text, 'happened', 'new') FROM generate_series(0, 4) i});
wait_published($node, 'postgres') or die 'the events were not published';
run_remedy('LATEST');
is(payloads('LATEST'), 'new new new new new', 'max_msgs_per_subject: no value is replaced by an older one');
is(sql(q{SELECT count(*) FROM outbox.verify_findings WHERE finding = 'unverifiable' AND detail ~ 'outbox.replay'}), 5, 'the findings point to a replay');
is(alarms('LATEST'), 1, 'and the alarm stays');

route('REFILLED', '{"max_msgs": 10}');
events('REFILLED', 10);
delete_messages($nats, 'REFILLED', 8, 9);
events('REFILLED', 2);
repair_gives('REFILLED', 'checked=12 missing=2 repaired=2', 'a full stream is repaired');
is(payloads('REFILLED'), '3 4 5 6 7 10 1 2 8 9', 'at the cost of what it would have dropped anyway');

# ------------------------------------------ messages that come after the check

route('LIVE', '{"max_msgs": 10}');
events('LIVE', 10);
$nats->tool('purge', 'LIVE');
sql('SELECT outbox.pause()');

my $output = '';
my $psql = IPC::Run::start([ 'psql', '-XAtq', '-d', $node->connstr('postgres'), '-c', q{SELECT * FROM outbox.verify(stream => 'LIVE', repair => true)} ],
	'<', \'', '>&', \$output);

wait_for_query($node, 'postgres', q{SELECT count(*) = 1 FROM outbox.verify_runs WHERE stream = 'LIVE' AND missing = 10}) or die 'the stream was not checked';
$nats->tool('publish', 'live.other', 'new') foreach 1 .. 4;
sql('SELECT outbox.resume()');
$psql->finish;
is(payloads('LIVE'), 'new new new new 5 6 7 8 9 10', 'messages that arrive between the check and the repair stay');
like($output, qr/WARNING: .*not repaired: 4.*^LIVE\|10\|10\|0\|0\|0\|0\|6$/ms, 'the caller is told what is left');
like(unsent(), qr/^4\|.*outbox\.replay/, 'and the findings point to a replay');

# -------------------------------------------------- routes that lead elsewhere

route('FORMER', '{}');
events('FORMER', 20);
$nats->tool('purge', 'FORMER');
sql(q{SELECT outbox.route('former', 'LATEST', 'latest.{aggregate_id}', stream_config => '{"max_msgs_per_subject": 1}')});
repair_gives('FORMER', 'checked=20 missing=20', 'events of another stream replace no latest value');
route('SMALL', '{"max_msgs": 10}');
events('SMALL', 7);
sql(q{SELECT outbox.route('former', 'SMALL', 'small.{aggregate_id}', stream_config => '{"max_msgs": 10}')});
repair_gives('FORMER', 'checked=20 missing=20 repaired=3', 'and take only the room that is free');
is(payloads('SMALL'), '1 2 3 4 5 6 7 18 19 20', 'the newest of them get it');

route('GONE', '{}');
events('GONE', 5);
route('QUEUE', '{"retention": "workqueue"}');
sql(q{SELECT outbox.route('gone', 'QUEUE', 'queue.{aggregate_id}', stream_config => '{"retention": "workqueue"}')});
ask($nats, 'STREAM.DELETE.GONE');
repair_gives('GONE', 'checked=5 unverifiable=5', 'a work queue, which may have had them already, gets none');
route('BRIEF', '{"max_age": 100000000}');
sql(q{SELECT outbox.route('gone', 'BRIEF', 'brief.{aggregate_id}', stream_config => '{"max_age": 100000000}')});
wait_for_query($node, 'postgres', q{SELECT max(published_at) < now() - interval '100 ms' FROM outbox.events}) or die 'the events do not age';
repair_gives('GONE', 'checked=5 unverifiable=5', 'nor does a stream for which they are too old');

route('DONOR', '{}');
events('DONOR', 5);
$nats->tool('purge', 'DONOR');
route('HEIR', '{}');
sql(q{SELECT outbox.route('donor', 'HEIR', 'heir.{aggregate_id}')});
repair_gives('DONOR', 'checked=5 missing=5 repaired=5', 'a repair follows the route');
events('HEIR', 2);
repair_gives('HEIR', 'checked=2', 'an intact stream is verified alone');
create_again('HEIR');
$node->reload;
run_remedy('HEIR');
is(payloads('HEIR'), '1 2 3 4 5 1 2', 'when it is lost, its remedy also sends what it had from that repair');
is(alarms('HEIR'), 0, 'and the alarm ends');

# ---------------------------------------------------- events that are refused

route('NARROW', '{"max_msg_size": 2000, "max_msgs": 312}');
events('NARROW', 10);
sql(q{SELECT outbox.enqueue_text('narrow', '0', 'happened', repeat('1', 1580))});
events('NARROW', 300);
create_again('NARROW');
events('NARROW', 1);
like(run_remedy('NARROW'), qr/^NARROW\|31\d\|311\|0\|0\|0\|0\|310$/, 'an event that is too large with the headers of a replay holds up no other');
like(unsent(), qr/^1\|.*10054/, 'it is listed with the answer of the stream');
is(alarms('NARROW'), 1, 'and keeps the alarm');

publish($node, 'moved', 5, aggregates => 1);
publish($node, 'moved', 1, aggregates => 1, more => q{subject => 'outbox.own'});
publish($node, 'moved', 5, aggregates => 1);
$nats->tool('purge', 'OUTBOX');
route('MOVED', '{}');
repair_gives('OUTBOX', 'checked=11 missing=11 repaired=10', 'nor does one whose own subject belongs to another stream than its route');
like(unsent(), qr/^1\|.*refused/, 'it is listed too');

check_no_crash($node);
done_testing();
