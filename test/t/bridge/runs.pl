# A sidecar keeps a source's events as runs. Wherever a run splits, the source learns each event's own fate and
# position. RUNS_SEED draws other places for the events that split them.

use strict;
use warnings;

use JSON::PP qw(decode_json);
use List::Util qw(shuffle);
use OutboxBridge;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils qw(slurp_file);
use Test::More;

srand($ENV{RUNS_SEED} // 1);

my $nats = OutboxNats->start;
my $settings = "outbox.max_payload = 2000\noutbox.max_attempts = 1\nlog_statement = none\n";
my $node = new_cluster('sidecar', nats => $nats, extra => $settings);
my $source = new_cluster('source', nats => $nats, extra => $settings);
my $BACKLOG = 2500;
my $events = 0;

add_source($source);

sub on { return $node->safe_psql('postgres', $_[0]) }
sub owner { return source_sql($source, 'owner', $_[0]) }

# An event's type says what happens to it. Each has an aggregate of its own, and the ids have no order.
my $LARGE = q{repeat('x', 3000)};
my %ARGUMENTS = (
	dead => { type => 'tiny' }, held => { type => 'held' },
	refused => { payload => $LARGE }, refused_twice => { payload => $LARGE },
	scheduled => { more => q{, not_before => now() + interval '1 day'} });

sub enqueue
{
	my ($kind) = @_;
	my %with = (type => 'order', payload => q{'1'}, more => '', %{ $ARGUMENTS{$kind} // {} });

	$events++;
	return "SELECT outbox.enqueue_text('$with{type}', '$events', '$kind', $with{payload},
		event_id => md5('$events')::uuid, occurred_at => '2026-01-01' $with{more});";
}

# Changes the transaction's last event.
sub change { return "UPDATE outbox.source_event SET $_[0] WHERE n = (SELECT max(n) FROM outbox.source_event);" }

# Makes it a repetition of an earlier event, as after a restore.
sub repeat { return change("event_id = md5('$_[0]')::uuid, aggregate_id = '$_[0]'") }

my %STATEMENTS = (
	rolled_back => sub { 'SAVEPOINT s;' . enqueue('rolled_back') . 'ROLLBACK TO s;' },
	emptied => sub { enqueue('emptied') . change(q{payload_kind = 'e'}) },
	published_before => sub { enqueue('plain') . repeat(1 + int(rand($BACKLOG))) },
	waiting_before => sub { enqueue('plain') . repeat($BACKLOG + 1) },
	twice => sub { enqueue('plain') . enqueue('plain') . repeat($events - 1) },
	refused_twice => sub { enqueue('refused_twice') . enqueue('refused_twice') . repeat($events - 1) },
	reused => sub { enqueue('plain') . enqueue('reused') . repeat($events - 1) });

sub wait_read
{
	my $last = owner('SELECT max(n) FROM outbox.source_event');

	return wait_for_query($node, 'postgres', "SELECT max(n) = $last FROM outbox.bridge_outcomes()");
}

# Writes one page, with these events at drawn places among plain ones.
sub write_page
{
	my @kinds = ('plain', shuffle(@_, ('plain') x 30), 'plain');

	owner('BEGIN;' . join('', map { $STATEMENTS{$_} ? $STATEMENTS{$_}->() : enqueue($_) } @kinds) . 'COMMIT');
	wait_read();
	return;
}

# The source must have these events in these states, and all others as published.
sub source_has
{
	my ($name, %states) = @_;
	my $expected = join(' ', map { "WHEN '$_' THEN '$states{$_}'" } sort keys %states);
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	return ok(wait_for_query($source, 'shop', qq{
		SELECT coalesce(string_agg(concat_ws(' ', position, event_type, publish_state), ', '), '') FROM outbox.events
		WHERE publish_state <> CASE event_type $expected ELSE 'published' END}, expected => ''), $name);
}

# The sidecar must keep exactly the source's events of these types, each number with its own event's position.
sub sidecar_keeps
{
	my ($name, @kinds) = @_;
	my $list = q{coalesce(string_agg(concat(n, ':', aggregate_id), ' ' ORDER BY n), '')};
	my $expected =
	  owner("SELECT $list FROM outbox.source_event WHERE event_type = ANY (string_to_array('@kinds', ' '))");
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	return ok(wait_for_query($node, 'postgres',
			"SELECT $list FROM outbox.bridge_outcomes() LEFT JOIN outbox.log USING (position)", expected => $expected),
		$name);
}

# This keeps the outcomes that the source has got.
on(q{
	CREATE TABLE reported (outcome jsonb);
	ALTER FUNCTION outbox.bridge_note_reported RENAME TO note_reported;
	CREATE FUNCTION outbox.bridge_note_reported(outcomes jsonb) RETURNS void LANGUAGE sql AS $$
		INSERT INTO public.reported SELECT jsonb_array_elements(outcomes);
		SELECT outbox.note_reported(outcomes) $$});
bridge_to($node, 'postgres', $source);
wait_bridge($node, 'postgres', q{state = 'active' AND saved});
on(q{SELECT outbox.route('tiny', 'TINY', stream_config => '{"max_msg_size": 10}'),
	outbox.pause(aggregate_type => 'held'), outbox.pause()});

# A backlog
owner('BEGIN;' . join('', map { enqueue('plain') } 1 .. $BACKLOG) . 'COMMIT');
wait_read();
is(on(q{SELECT string_agg(count::text, ' ' ORDER BY n) FROM outbox.bridge_event}),
	'1000 1000 500', 'a page is one run');
# After the restart, events go into the log's next table, and the worker has reported its statistics.
on('INSERT INTO outbox.ring VALUES (0, 1, now(), now()), (1, 2, now(), NULL); SELECT outbox.arm()');
$node->restart;
cmp_ok(on(q{SELECT sum(idx_scan) FROM pg_stat_user_indexes WHERE indexrelname ~ '^log_._id$'}), '<', 2000,
	'its ids take fewer searches than there are events');
on('SELECT outbox.resume()');
sidecar_keeps('published runs are forgotten');

# Runs that split
my @splitting = (qw(refused dead discarded erased scheduled held rolled_back emptied)) x 2;
my %failed = map { $_ => 'failed' } qw(refused refused_twice reused dead discarded erased emptied);
my @waiting = qw(scheduled held);

# The kit's constraint would refuse an id that the source still has.
owner('ALTER TABLE outbox.source_event DROP CONSTRAINT source_event_event_id_key,
	ADD CONSTRAINT source_event_event_id_key UNIQUE (event_id, n)');
on('SELECT outbox.pause()');
write_page(@splitting, $_) foreach qw(plain published_before waiting_before twice reused refused_twice);
is(on('SELECT count(DISTINCT tableoid) FROM outbox.log'), 2, 'the ids that came again are in two tables');
on(q{SELECT outbox.discard('unwanted', event_id) FROM outbox.events WHERE event_type = 'discarded'});
on("SELECT outbox.erase('order', '$_')")
  foreach split(/\n/, on(q{SELECT aggregate_id FROM outbox.events WHERE event_type = 'erased'}));
ok(wait_for_query($source, 'shop', q{
		SELECT string_agg(DISTINCT event_type, ' '), count(*) FROM outbox.events WHERE publish_state = 'failed'},
		expected => 'discarded emptied erased|36'),
	'a discard and an erasure take only their events out of a waiting run');
on('SELECT outbox.resume()');
source_has('the source learns the fate of each event', %failed, map { $_ => 'pending' } @waiting);
sidecar_keeps('the sidecar keeps the unfinished ones', qw(refused refused_twice reused dead), @waiting);
ok(wait_bridge($node, 'postgres', 'saved'), 'and has no failure left to report');
is(on(q{SELECT count(*), count(DISTINCT aggregate_id) FROM outbox.events WHERE event_type = 'plain'}),
	owner(q{SELECT count(DISTINCT event_id), count(DISTINCT event_id) FROM outbox.events WHERE event_type = 'plain'}),
	'an event that comes again is logged once');
unlike(slurp_file($node->logfile), qr/duplicate key/, 'and makes no page fail');

on("SELECT outbox.redrive(event_type => '$_')") foreach qw(refused refused_twice);
delete @failed{qw(refused refused_twice)};
source_has('a redrive finishes its events', %failed, map { $_ => 'pending' } @waiting);
sidecar_keeps('and no others', qw(reused dead), @waiting);

# The positions of the reports
my %sequence_of = map { $_->{msg_id} => 0 + attribute($_, 'sequence') } $nats->dump('OUTBOX');
my %published = map { split(/\|/) }
  split(/\n/, owner(q{SELECT position, event_id FROM outbox.events WHERE publish_state = 'published'}));
my (%position_of, @unmerged);

foreach my $outcome (map { decode_json($_) } split(/\n/, on('TABLE reported')))
{
	my $next = '';

	foreach my $run (@{ $outcome->{runs} // [] })
	{
		my ($number, $position, $count) = @$run;

		push @unmerged, $run if $next eq "$number $position";
		$next = join(' ', $number + $count, $position + $count);
		$position_of{ $number + $_ } = $position + $_ foreach 0 .. $count - 1;
	}
}
is_deeply(\%position_of, { map { $_ => $sequence_of{ $published{$_} } } keys %published },
	'the reports have the ce-sequence of each published event, and of no other');
is_deeply(\@unmerged, [], 'in runs that cannot be joined');

# A takeover, and the way back
on(q{SELECT outbox.pause()});
write_page(('held') x 30);
on(q{SELECT outbox.resume()});
sidecar_keeps('runs of paused events wait', qw(reused dead), @waiting);
cmp_ok(on('SELECT max(count) FROM outbox.bridge_event'), '>', 1, 'some have several events');
$node->stop;
bridge_to($source, 'postgres', $source);
wait_bridge($source, 'postgres', q{state = 'active' AND saved});
$source->safe_psql('postgres', q{SELECT outbox.resume(aggregate_type => 'held')});
source_has('another sidecar publishes them', %failed, scheduled => 'pending');
wait_bridge($source, 'postgres', 'saved');
$source->safe_psql('postgres', 'SET client_min_messages = error; SELECT outbox.unbridge()');
wait_for_query($source, 'shop', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'});
end_lease($source);
$node->start;
sidecar_keeps('the first one gets back what is still unfinished', qw(reused dead scheduled));
is(on(q{SELECT count(*) FROM outbox.events WHERE event_type = 'held'}), 0, 'it has dropped each event of those runs');
is(on(q{SELECT count(*) FROM outbox.dead_letters}), 13, 'and has the dead letters again');

# Returns whether the report on these rows is whole, and its outcome with the numbers of events and of runs.
sub report_of
{
	my ($rows) = @_;

	return on(qq{BEGIN; LOCK outbox.bridge_event; DELETE FROM outbox.bridge_event;
		INSERT INTO outbox.bridge_event (receipt, n, position, count) $rows;
		SELECT is_whole, o->>'outcome', o->'count', jsonb_array_length(o->'runs')
		FROM outbox.bridge_report(false), jsonb_array_elements(report->'outcomes') o;
		ROLLBACK});
}

my $first = on('SELECT min(position) FROM outbox.log');

is(report_of("SELECT 0, i, $first + i, 1 FROM generate_series(0, 99) i"),
	't|published|100|1', 'a report joins rows to a run');
is(report_of("SELECT 0, i * 10, $first, 10 FROM generate_series(1, 4999) i"),
	't|published|49990|4999', 'its limit counts runs');
is(report_of("SELECT 0, i * 10, $first, 10 FROM generate_series(1, 6000) i"),
	'f|published|50000|5000', 'the others wait');
# outbox.arm() has skipped the positions after the backlog.
is(report_of("SELECT 0, 1, $first + $BACKLOG + 100, 3"), 't|removed|3|', 'a run that the log lacks is removed');

check_no_crash($_) foreach $node, $source;
done_testing();
