# A replay takes from the source what other sidecars have published. Each message equals its original.

use strict;
use warnings;

use List::Util qw(uniq);
use OutboxBridge;
use OutboxReplay;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source', initdb => [ '--encoding=LATIN1', '--locale=C' ]);
my @options = (nats => $nats, initdb => [ '--encoding=UTF8', '--locale=C' ], extra => 'outbox.max_payload = 500000');
my ($first, $second, $third) = map { new_cluster($_, @options) } qw(first second third);
my $replays = 0;
my $node;

sub on { return $node->safe_psql('postgres', $_[0]) }
sub app { return source_sql($source, 'app', $_[0]) }
sub type_of { return attribute($_[0], 'type') }
sub originals { return grep { $_->{subject} !~ /\.gone\./ } $nats->dump('OUTBOX') }

sub target
{
	$replays++;
	return "target_stream => 'R$replays', target_prefix => 'r$replays'";
}

sub take_over
{
	$node->stop if $node;
	($node) = @_;
	bridge_to($node, 'postgres', $source);
	return wait_bridge($node, 'postgres', q{state = 'active'}) || die 'no takeover';
}

sub check_replay
{
	my ($id, $expected, $name) = @_;
	my $job = "FROM outbox.replays WHERE batch_id = '$id'";
	my @prefix = (prefix => "r$replays.");

	wait_for_query($node, 'postgres', "SELECT finished_at IS NOT NULL $job");
	is_deeply([ on("SELECT state, last_error $job"), replay_problems($nats, "R$replays", $id, $expected, @prefix) ],
		['done|'], $name);
	return;
}

# Compares a dry run, a replay and its figures with the originals that the filter should select.
sub replays
{
	my ($filter, $expected, $name) = @_;
	my (undef, $counted, $warnings) = $node->psql('postgres', "SELECT events FROM outbox.replay($filter) LIMIT 1");
	my $id = start_replay($node, 'postgres', join(', ', $filter || (), target()));
	my $count = @$expected or die "$name: nothing is selected";

	is("$counted$warnings", $count, "$name: a dry run counts $count events, and does not warn");
	check_replay($id, $expected, "$name: they are replayed");
	is(on("SELECT total, done FROM outbox.replays WHERE batch_id = '$id'"), "$count|$count", "$name: its figures");
	return;
}

# ------------------------------------------------------------ the predecessors

take_over($first);
app(q{
	SELECT outbox.enqueue(U&'caf\00e9', U&'\00fc', U&'d\00e9j\00e0', jsonb_build_object('a', U&'\00df'),
		headers => jsonb_build_object('b', U&'\00e4', 'a', NULL), subject => U&'outbox.own.\00f6',
		occurred_at => '2020-01-02 03:04:05.678901', dataschema => 'urn:x', aggregate_version => 7);
	SELECT outbox.enqueue_text('note', '1', 'text', U&'gr\00fc\00df', content_type => 'text/plain');
	SELECT outbox.enqueue_bytes('note', '1', 'bytes', '\x00ff80', headers => '{"a": ""}');
	SELECT outbox.enqueue_bytes('note', '1', 'empty', '');
	SELECT outbox.enqueue_text('file', t, t, repeat('x', 600000)) FROM unnest('{redriven, discarded, dead}'::text[]) t;
	SELECT outbox.enqueue('timer', '1', 'waiting', '{}', not_before => now() + interval '1 day');
	SELECT outbox.enqueue('timer', '2', 'due', '{}', not_before => now() + interval '2 s');
	SELECT outbox.enqueue('gone', '1', 'erased_earlier', '{}')});

# This event has a low number and a high position. The rollback leaves a hole in the numbers.
my $writer = $source->background_psql('shop');
$writer->query_safe(q{BEGIN; SELECT outbox.enqueue('order', 'slow', 'late', '{}')});
app(q{
	SELECT count(outbox.enqueue('order', (i % 50)::text, 'changed', to_jsonb(i))) FROM generate_series(1, 1500) i;
	BEGIN; SELECT outbox.enqueue('order', '1', 'undone', '{}'); ROLLBACK;
	SELECT count(outbox.enqueue_text('file', 'big', 'large', repeat(md5(i::text), 12500)))
	FROM generate_series(1, 25) i;
	SELECT count(outbox.enqueue('order', (i % 50)::text, 'changed', to_jsonb(i))) FROM generate_series(1, 700) i;
	SELECT count(outbox.enqueue('order', 'busy', 'changed', to_jsonb(i))) FROM generate_series(1, 3000) i});
wait_finished($source, 4) or die 'not published';
$writer->query_safe('COMMIT');
on(q{SELECT outbox.discard('too large', event_type => 'discarded')});
on(q{SELECT * FROM outbox.erase('gone', '1')});
wait_finished($source, 3) or die 'not discarded';
my $middle = app('SELECT now()');

# The source never learns that the first sidecar has published this event, so the second gives it another position.
$nats->freeze;
put($source, 'crash', 'unreported');
wait_for_query($node, 'postgres', q{SELECT count(*) = 1 FROM outbox.events WHERE event_type = 'unreported'});
$writer->query_safe('BEGIN; LOCK outbox.source_version IN EXCLUSIVE MODE');
$nats->thaw;
wait_for_query($node, 'postgres',
	q{SELECT publish_state = 'published' FROM outbox.events WHERE event_type = 'unreported'});
on('CHECKPOINT');
$first->stop('immediate');
$source->safe_psql('shop', q{SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'sidecar'});
$writer->quit;
is(source_sql($source, 'owner', q{SELECT publish_state FROM outbox.events WHERE event_type = 'unreported'}),
	'pending', 'a crash has lost a report');
end_lease($source);
undef $node;

take_over($second);
wait_for_query($node, 'postgres', 'SELECT count(*) = 2 FROM outbox.dead_letters');
on(q{SELECT outbox.redrive(event_type => 'redriven')});
put($source, $_, 'second') foreach 1 .. 3;
app(q{SELECT outbox.enqueue('gone', i::text, 'erased', '{}') FROM generate_series(2, 3) i});
wait_finished($source, 2) or die 'not published';

# ------------------------------------------------- a sidecar with an older log

$second->stop;
my $return = app('SELECT now()');
$first->start;
$node = $first;
wait_bridge($node, 'postgres', q{state = 'active'}) or die 'no takeover';
put($source, 1, 'first_again');
wait_finished($source, 2) or die 'not published';

# By now the bridge has taken the dead letter back, which restarts all workers, also that of an erasure.
on(q{SELECT * FROM outbox.erase('gone', '3')});
replays(q{aggregate_type => 'order'}, [ grep { $_->{subject} =~ /^outbox\.order\./ } originals() ],
	'on a volume that comes back');
replays(q{event_type => 'redriven'}, [ grep { type_of($_) eq 'redriven' } originals() ],
	'its dead letter that another sidecar has published');
replays("subject => 'outbox.order.>', from_time => '$middle', to_time => '$return'",
	[ grep { type_of($_) =~ /^(unreported|second)$/ } originals() ], 'the time around the takeover');
cmp_ok(on('SELECT from_position FROM outbox.replays ORDER BY requested_at DESC LIMIT 1'),
	'>', 2000, 'the job does not read the log before that');

# This spare learns of an erasure. The source keeps the payload, as if a failover had lost that erasure.
bridge_to($third, 'postgres', $source);
wait_bridge($third, 'postgres', q{state = 'waiting'}) or die 'no spare';
app(q{SELECT outbox.enqueue('gone', '4', 'kept', '{}')});
wait_finished($source, 2) or die 'not published';
on(q{SELECT * FROM outbox.erase('gone', '4')});
wait_for_query($third, 'postgres', q{SELECT count(*) = 1 FROM outbox.erasures WHERE aggregate_id = '4'});
source_sql($source, 'owner', q{
	UPDATE outbox.source_event SET payload_kind = 'j', payload = '{}' WHERE event_type = 'kept'});
app(q{SELECT outbox.enqueue('gone', '4', 'anew', '{}')});
wait_finished($source, 2) or die 'not published';

# --------------------------------------------------- a sidecar with an empty log

take_over($third);
my $id = start_replay($node, 'postgres', q{aggregate_type => 'gone', aggregate_id => '4', } . target());
check_replay($id, [ grep { type_of($_) eq 'anew' } $nats->dump('OUTBOX') ],
	'an erasure holds that the sidecar has learned as a spare');
source_sql($source, 'owner', q{UPDATE outbox.source_event SET payload_kind = 'e' WHERE aggregate_type = 'gone'
	AND aggregate_id = '4'});
on(q{CREATE ROLE operator LOGIN; SELECT outbox.grant_operator('operator')});

# The stream has kept the first copy of that event, and the source knows the position of the second.
my $again = source_sql($source, 'owner', q{
	SELECT p.sequence
	FROM outbox.source_published('{"from_time": "-infinity", "to_time": "infinity"}', 0, 9e18::bigint) p
	WHERE p.event_type = 'unreported'});
my @all = originals();
$_->{headers}{'ce-sequence'} = sprintf('%0*d', length($_->{headers}{'ce-sequence'}), $again)
  foreach grep { type_of($_) eq 'unreported' } @all;

replays(q{subject => 'outbox.own.>'}, [ $all[0] ], 'a subject');
replays(q{subject => 'outbox.note.>'}, [ grep { $_->{subject} =~ /^outbox\.note\./ } @all ], 'a template\'s subjects');
replays(q{aggregate_type => U&'caf\00e9', aggregate_id => U&'\00fc', event_type => U&'d\00e9j\00e0'}, [ $all[0] ],
	'names in another encoding');
replays(q{aggregate_type => 'order', aggregate_id => '7'},
	[ grep { attribute($_, 'partitionkey') eq 'order/7' } @all ], 'an aggregate');
replays(q{aggregate_type => 'order', aggregate_id => 'busy'},
	[ grep { attribute($_, 'partitionkey') eq 'order/busy' } @all ], 'an aggregate of several pages');
is(on(q{SELECT events FROM outbox.replay(aggregate_type => 'order', aggregate_id => U&'\20ac')}), 0, 'a foreign id');
replays("aggregate_type => 'order', from_time => '$middle'",
	[ grep { type_of($_) =~ /^(unreported|second|first_again)$/ } @all ], 'a start');
replays("event_type => 'late', to_time => '$middle'", [ grep { type_of($_) eq 'late' } @all ], 'an end');
is(on("SELECT events FROM outbox.replay(event_type => 'second', to_time => '$middle')"), 0, 'and nothing after it');
is(on(q{SELECT events FROM outbox.replay(event_type => U&'\20ac')}), 0, 'a name that the source cannot hold has none');
is(on(q{SELECT of_type, events, bytes FROM outbox.replay(aggregate_type => 'file')}),
	"|26|10600000\nlarge|25|10000000\nredriven|1|600000", 'a dry run has a row for each event type');
is(on(q{SELECT * FROM outbox.replay(subject => 'outbox.order.>')}),
	on(q{SELECT * FROM outbox.replay(aggregate_type => 'order')}), 'its rows are the same for an equal subject filter');

my $request = on(q{
	SELECT r.request || '{"bytes": 1000000}' FROM outbox.replay_job j, outbox.takeover_request(j, 'events', 1000) r
	WHERE j.subject = 'outbox.own.>'});
cmp_ok(source_sql($source, 'sidecar', "SELECT sum(length(payload)) FROM outbox.source_read('$request')"),
	'<', 1400000, 'a page ends at its limit in bytes');

my ($found, $fetched) = split /\n/, source_sql($source, 'sidecar', on(q{
	SELECT format($$
		BEGIN;
		SELECT count(payload) FROM outbox.source_read(%L);
		SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'source_event';
		COMMIT$$, r.request || '{"bytes": 1000000, "whole": true}')
	FROM outbox.replay_job j, outbox.takeover_request(j, 'events', 0) r WHERE j.aggregate_id = '7'}));
is("$found $fetched", '44 88', 'for one aggregate, the source reads no other events');

my $offset = -s $source->logfile;
on(q{SELECT outbox.replay(subject => 'outbox.order.>')});
my @backends = slurp_file($source->logfile, $offset) =~ /\[(\d+)\].*parameters: .*"replay": "details"/gi;
my @parts = map { my $pid = $_; scalar grep { $_ == $pid } @backends } uniq @backends;
is(scalar @parts, 2, 'a dry run has one connection for the repeated events, and one for its count');
cmp_ok($_, '>', 1, 'it asks in parts') foreach @parts;

# ---------------------------------------------------------------- interruptions

my @recent = grep { type_of($_) =~ /^(unreported|second|first_again)$/ } @all;

# Another sidecar works for a while.
on('SELECT outbox.pause()');
$id = start_replay($node, 'postgres', "from_time => '$middle', " . target());
wait_for_query($node, 'postgres', "SELECT total IS NOT NULL FROM outbox.replays WHERE batch_id = '$id'");
is(on("SELECT total, done FROM outbox.replays WHERE batch_id = '$id'"), '6|0', 'a job knows its total beforehand');
wait_bridge($node, 'postgres', 'saved') or die 'not saved';
$source->safe_psql('shop', q{
	CREATE ROLE other LOGIN IN ROLE sidecar;
	ALTER ROLE sidecar NOLOGIN;
	SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'sidecar'});
end_lease($source);
$second->start;
$second->safe_psql('postgres', sprintf(q{SELECT outbox.bridge('%s', '1 day')}, source_conninfo($source, 'other')));
wait_bridge($second, 'postgres', q{state = 'active' AND saved}) or die 'no takeover';
$second->safe_psql('postgres', q{SELECT * FROM outbox.erase('gone', '2')});

# That sidecar has the job too, and must leave it to the one that comes back.
$nats->freeze;
$second->safe_psql('postgres', 'SELECT outbox.resume()');
wait_bridge($second, 'postgres', 'saved') or die 'not saved';
$second->stop;
$nats->thaw;
$source->safe_psql('shop', 'ALTER ROLE sidecar LOGIN');
check_replay($id, \@recent, 'a job goes on when the lease returns, without what the other sidecar has erased');

my %is_known = map { $_->{msg_id} => 1 } @all;
put($source, 1, 'third');
wait_finished($source, 2) or die 'not published';
on(q{SELECT outbox.enqueue('note', '2', 'local', '{}')});
wait_for_query($node, 'postgres', q{SELECT publish_state = 'published' FROM outbox.events WHERE event_type = 'local'});
push @all, grep { !$is_known{ $_->{msg_id} } } originals();
replays('', \@all, 'all events, with those of the log');

# The bridge keeps its connection, but the job gets none.
on('SELECT outbox.pause()');
$id = $node->safe_psql('postgres', 'SELECT batch_id FROM outbox.replay(rate => 1000, ' . target() . ')',
	extra_params => [ '-U', 'operator' ]);
my $job = "FROM outbox.replays WHERE batch_id = '$id'";
wait_for_query($node, 'postgres', "SELECT total IS NOT NULL $job");
$source->safe_psql('shop', q{
	ALTER ROLE sidecar NOLOGIN;
	SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'sidecar'
	ORDER BY backend_start DESC LIMIT 1});
on('SELECT outbox.resume()');
ok(wait_for_query($node, 'postgres', "SELECT state = 'running' AND last_error ~ 'could not read the source' $job"),
	'a job waits for its source, and says why');
$source->safe_psql('shop', 'ALTER ROLE sidecar LOGIN');
wait_for_query($node, 'postgres', "SELECT done > 0 $job");
$node->restart;
check_replay($id, \@all, "an operator's replay goes on after that, and after a restart");

check_no_crash($_) foreach $first, $second, $third;
done_testing();
