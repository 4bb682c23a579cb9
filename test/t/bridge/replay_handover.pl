# A replay outlasts the sidecar that has begun it. It ends whole and in order, or health says that it cannot.

use strict;
use warnings;

use OutboxBridge;
use OutboxHealth qw(remedy_statements);
use OutboxReplay;
use OutboxRequests;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source');
my ($first, $second, $third, $fourth) = map { new_cluster($_, nats => $nats) } qw(first second third fourth);
my $active;

sub job { return on_call("SELECT $_[1] FROM outbox.replays WHERE batch_id = '$_[0]'") }

sub wait_progress
{
	my ($id) = @_;
	my $done = job($id, 'done') || 0;

	return wait_on_call("SELECT state = 'running' AND done > $done FROM outbox.replays WHERE batch_id = '$id'");
}

# $mode is "fast" for a deploy, and "immediate" for a crash.
sub replace_by
{
	my ($next, $mode) = @_;

	if ($active)
	{
		$active->stop($mode);
		end_lease($source) if $mode eq 'immediate';
	}
	$active = $next;
	$active->start if !$active->{_pid};
	bridge_to($active, 'postgres', $source);
	return wait_bridge($active, 'postgres', q{state = 'active'});
}

sub write_events
{
	source_sql($source, 'app',
		"SELECT count(outbox.enqueue('order', (i % 7)::text, '$_[0]', to_jsonb(i))) FROM generate_series(1, $_[1]) i");
	return wait_finished($source);
}

sub is_whole
{
	my ($id, $stream, $originals, $name) = @_;

	diag(outcome_of($id)) if outcome_of($id) !~ /^done/;
	is_deeply(
		[   job($id, 'state, done, total, last_error'),
			replay_problems($nats, $stream, $id, $originals, prefix => "\L$stream.")
		],
		[ sprintf('done|%1$d|%1$d|', scalar(@$originals)) ], $name);
	return;
}

use_source($source);
replace_by($first);
write_events('early', 30);
my $middle = on_call('SELECT now()');
write_events('late', 370);

# ------------------------------------------------------------ deploys and crashes

my @originals = $nats->dump('OUTBOX');
my $all = ask(q{replay(target_stream => 'ALL', target_prefix => 'all', rate => 30)});
my $cancelled = ask(q{replay(target_stream => 'CANCELLED', target_prefix => 'cancelled', rate => 100)});
my $local = start_replay($first, 'postgres',
	"from_time => '$middle', target_stream => 'LOCAL', target_prefix => 'local', rate => 30");

wait_progress($_) foreach ($all, $local);
ask("replay_cancel('$cancelled')");
is(outcome_of($cancelled), 'cancelled||', 'one of three replays is cancelled');
write_events('after_the_request', 5);

replace_by($second, 'fast');
ok(wait_progress($all), 'a replay goes on after a deploy');
replace_by($third, 'immediate');
ok(wait_progress($all), 'and after a crash that loses the volume');
replace_by($first, 'immediate');
ok(wait_progress($all), 'and on its first sidecar, which has an older state of it');
replace_by($second, 'fast');
is_whole($all, 'ALL', \@originals, 'it ends with each event once, and in order');
is_whole($local, 'LOCAL', [ @originals[ 30 .. 399 ] ], 'so does one that was begun on a sidecar');

is(job($cancelled, 'state'), 'cancelled', 'the cancelled one has not gone on');
replace_by($fourth, 'fast');
is(outcome("replay_resume('$cancelled')"), 'done|true|', 'a sidecar that has never seen it can resume it');
is_whole($cancelled, 'CANCELLED', \@originals, 'and it ends whole');
is(outcome("replay_cancel('$all')"), 'done|false|', 'that sidecar also knows that a replay is done');

$nats->api('STREAM.DELETE.ALL', '');
replace_by($third, 'fast');
ok(wait_replay($third, 'postgres', $all, 'done'), 'a sidecar that had it running learns that it is done');
ok(never_within(2, sub { $nats->info('ALL') }), 'and sends nothing again');

# -------------------------------------------------- before the first event is sent

my $middle_position = attribute($originals[199], 'sequence');

replace_by($first, 'fast');
outcome('pause()');
my $paused = ask(q{replay(event_type => 'early', target_stream => 'PAUSED', target_prefix => 'paused')});
my $part = start_replay($first, 'postgres',
	"from_position => $middle_position, to_position => 300, target_stream => 'PART', target_prefix => 'part'");
my $query = start_replay($first, 'postgres',
	q{query => 'SELECT * FROM outbox.log /* secret */', target_stream => 'QUERY', target_prefix => 'query'});

wait_on_call(q{SELECT count(*) = 3 FROM outbox.requests WHERE state = 'running'});
wait_on_call("SELECT total IS NOT NULL FROM outbox.replays WHERE batch_id = '$paused'");
source_sql($source, 'app', q{SELECT outbox.enqueue('order', '1', 'early', '{}')});
is(source_sql($source, 'owner', q{SELECT count(*) FROM outbox.source_request WHERE position('secret' IN outcome) > 0}),
	0, 'the source does not learn a query');
replace_by($second, 'immediate');
outcome('resume()');
is_whole($paused, 'PAUSED', [ @originals[ 0 .. 29 ] ], 'a successor sends what was requested in a pause, and no more');
is_whole($part, 'PART', [ @originals[ 199 .. 299 ] ], 'and keeps to the positions of a replay that has them');

# -------------------------------------------- the times are those of the source

$second->stop;
undef $active;
my @times = map {
	source_sql($source, 'app',
		"SELECT count(outbox.enqueue('order', (i % 7)::text, '$_', to_jsonb(i))) FROM generate_series(1, 60) i");
	on_call('SELECT now()')
} qw(before_the_range in_the_range after_the_range);
my $range = "from_time => '$times[0]', to_time => '$times[1]'";

$nats->freeze;
my $early = ask("replay($range, subject => 'outbox.order.>', target_stream => 'RANGE', target_prefix => 'range')");
replace_by($second);
ok(wait_on_call("SELECT last_error ~ 'waits until' FROM outbox.replays WHERE batch_id = '$early'"),
	'a replay of a past range waits for its unpublished events');
$nats->thaw;
wait_finished($source);
my @in_range = grep { attribute($_, 'type') eq 'in_the_range' } $nats->dump('OUTBOX');

is_whole($early, 'RANGE', \@in_range, 'and has those that were enqueued in it, although they were read later');

my $open = ask("replay(from_time => '$times[1]', target_stream => 'OPEN', target_prefix => 'open', rate => 40)");
my $handed = ask("replay($range, target_stream => 'HANDED', target_prefix => 'handed', rate => 20)");
wait_progress($_) foreach ($handed, $open);
replace_by($third, 'fast');
is_whole($handed, 'HANDED', \@in_range, 'also after a deploy');
is_whole($open, 'OPEN', [ grep { attribute($_, 'type') =~ /_the_range/ } $nats->dump('OUTBOX') ],
	'a replay that has begun by the times of a log gets no hole in a deploy');

my $before = on_call('SELECT now()');

outcome('pause()');
put($source, 1, 'unsent');
my $unplanned =
  ask("replay(from_time => '$before', to_time => now(), target_stream => 'UNPLANNED', target_prefix => 'unplanned')");
wait_on_call("SELECT last_error ~ 'waits until' FROM outbox.replays WHERE batch_id = '$unplanned'");
is(outcome("replay_cancel('$unplanned')") . outcome("replay_resume('$unplanned')"), 'done|true|done|true|',
	'a replay that waits can be cancelled and resumed');
replace_by($fourth, 'immediate');
outcome('resume()');
wait_finished($source);
is_whole($unplanned, 'UNPLANNED', [ $nats->dump('OUTBOX', 'outbox.order.1.unsent') ], 'and a successor plans it');

$before = on_call('SELECT now()');
$nats->freeze;
put($source, 1, 'in_doubt');
my $open_end = ask("replay(from_time => '$before', target_stream => 'DOUBT', target_prefix => 'doubt')");
ok(wait_on_call("SELECT last_error ~ 'waits until' FROM outbox.replays WHERE batch_id = '$open_end'"),
	'a replay without an end waits for an event that the stream may have');
$active->stop('immediate');
end_lease($source);
undef $active;
$nats->thaw;
replace_by($third);
wait_finished($source);
outcome_of($open_end);
is(join(' ', map { attribute($_, 'type') } $nats->dump('DOUBT')), 'in_doubt',
	'and has it, although its sidecar crashes');

# ------------------------------------- an event is published after it was passed

$before = on_call('SELECT now()');
outcome(q{pause('receipt')});
source_sql($source, 'app', q{
	SELECT outbox.enqueue('receipt', '1', 'first', '{}');
	SELECT count(outbox.enqueue('order', i::text, 'among', '{}')) FROM generate_series(1, 1200) i;
	SELECT outbox.enqueue('receipt', '1', 'second', '{}')});
wait_until(60, sub { $nats->dump('OUTBOX', 'outbox.order.1200.among') });
my $slowly = "from_time => '$before', rate => 150";
my %passer = (
	ENDED => ask("replay($slowly, to_time => now(), target_stream => 'ENDED', target_prefix => 'ended')"),
	ASKED => ask("replay($slowly, target_stream => 'ASKED', target_prefix => 'asked')"),
	BEGUN => start_replay($active, 'postgres', "$slowly, target_stream => 'BEGUN', target_prefix => 'begun'"));

wait_on_call("SELECT done > 1 FROM outbox.replays WHERE batch_id = '$_'") foreach values %passer;
outcome(q{resume('receipt')});
wait_finished($source);
replace_by($second, 'fast');
my @among = grep { attribute($_, 'type') eq 'among' } $nats->dump('OUTBOX');

is_whole($passer{$_}, $_, \@among, "replay $_ sends no successor of an event that it has passed")
  foreach sort keys %passer;

$before = on_call('SELECT now()');
outcome(q{pause('receipt')});
source_sql($source, 'app', q{
	SELECT count(outbox.enqueue('order', i::text, 'between', '{}')) FROM generate_series(1, 60) i;
	SELECT outbox.enqueue('receipt', '1', 'passed', '{}', occurred_at => now() + interval '1 h')});
wait_until(60, sub { $nats->dump('OUTBOX', 'outbox.order.60.between') });
source_sql($source, 'owner', q{SELECT outbox.grant_consumer('app')});
on_call(q{SELECT outbox.hold_queue('OUTBOX', 'totals', role => 'app')});
my $passing = ask("replay(from_time => '$before', target_stream => 'PASSING', target_prefix => 'passing', rate => 20)");
wait_on_call("SELECT done > 1 FROM outbox.replays WHERE batch_id = '$passing'");
replace_by($first, 'fast');
outcome_of($passing);
my $rebuild = q{SELECT outbox.rebuild_queue('OUTBOX', 'totals', 'PASSING', 'passing', partial => true)};
like(($source->psql('shop', $rebuild))[2], qr/not published yet/,
	'no queue is rebuilt from a replay whose successor has passed a paused event from before the hold');

# The successor has read the paused event again, after the hold. The first sidecar may have published it.
my $again = ask("replay(from_time => '$before', target_stream => 'AGAIN', target_prefix => 'again')");
outcome_of($again);
like(($source->psql('shop', $rebuild =~ s/PASSING/AGAIN/r =~ s/passing/again/r))[2], qr/not published yet/,
	'nor from one that has passed it in the log');
outcome(q{resume('receipt')});
wait_finished($source);

# ------------------------------------------------------- replays that cannot go on

like(outcome_of($query), qr/^stopped\|\|.*only the sidecar that began it/, 'it cannot go on with a query');
my $remedy = finding('replay_stopped', $query);
like($remedy, qr/^Start a new replay/, 'health says so');
on_call(join(' ', remedy_statements($remedy)));
is(outcome_of(ask('resume()')) && job($query, 'state'), 'cancelled', 'and its remedy gives the replay up');

my $refused = ask(q{replay(from_position => 1, target_stream => 'REFUSED', target_prefix => 'refused')});
like(outcome_of($refused), qr/^stopped\|\|other sidecars may have published .* Give from_position/,
	'a request that outbox.replay() refuses has that error, with its hint');
is($nats->info('REFUSED'), undef, 'and sends nothing');
outcome("replay_cancel('$refused')");

my $resent = ask(q{replay(target_stream => 'RESENT', target_prefix => 'resent', rate => 10)});
wait_progress($resent);
$active->stop;
undef $active;
source_sql($source, 'owner', 'SELECT outbox.source_resend()');
replace_by(new_cluster('fifth', nats => $nats));
like(outcome_of($resent), qr/^stopped\|\|.*source_resend/, 'a replay stops if its events have got new positions');
outcome("replay_cancel('$resent')");
wait_finished($source);

my $trimmed = ask(q{replay(target_stream => 'TRIMMED', target_prefix => 'trimmed', rate => 10)});
wait_progress($trimmed);
$active->stop;
source_sql($source, 'owner', q{
	SELECT outbox.source_trim(r, '0', NULL) FROM outbox.source_receipt r ORDER BY r.id DESC LIMIT 1});
undef $active;
replace_by($fourth);
like(outcome_of($trimmed), qr/^stopped\|\|the source has removed events before they were sent/,
	'a replay stops if the source has lost its events meanwhile');
like(finding('replay_stopped', $trimmed), qr/^Start a new replay/, 'and health says so');

# ------------------------------------------------------- an event that is not due

$before = on_call('SELECT now()');
source_sql($source, 'app', q{
	SELECT outbox.enqueue('reminder', '1', 'sent', '{}', not_before => now() + interval '1 day');
	SELECT outbox.enqueue('reminder', '1', 'follows', '{}');
	SELECT count(outbox.enqueue('order', i::text, 'behind', '{}')) FROM generate_series(1, 60) i});
wait_until(60, sub { $nats->dump('OUTBOX', 'outbox.order.60.behind') });
on_call(q{SELECT outbox.hold_queue('OUTBOX', 'later', role => 'app')});
my $due = ask("replay(from_time => '$before', target_stream => 'DUE', target_prefix => 'due', rate => 20)");
wait_on_call("SELECT done > 1 FROM outbox.replays WHERE batch_id = '$due'");
replace_by($third, 'fast');
outcome_of($due);
is(($source->psql('shop', $rebuild =~ s/PASSING/DUE/r =~ s/passing/due/r =~ s/totals/later/r))[2], '',
	'the stream cannot have had an event that is not due, or its successor');

# Each of these aggregates has an event that is due, and then one that is not. Many others are not due either,
# and other subjects of their type are paused.
source_sql($source, 'app', q{
	SELECT count(outbox.enqueue('reminder', i::text, 'waits', '{}', not_before => now() + interval '1 day'))
	FROM generate_series(1, 10000) i});
wait_for_query($source, 'shop', 'SELECT unread = 0 FROM outbox.source_waiting(20000)');
outcome(q{pause('order', 'outbox.order.*.audited')});
$before = on_call('SELECT now()');
$nats->freeze;
source_sql($source, 'app', q{
	SELECT count(outbox.enqueue('order', i::text, 'due', '{}')) FROM generate_series(1, 20) i;
	SELECT count(outbox.enqueue('order', i::text, 'waits', '{}', not_before => now() + interval '1 day'))
	FROM generate_series(1, 20) i});
my $hidden =
  ask("replay(from_time => '$before', to_time => now(), target_stream => 'HIDDEN', target_prefix => 'hidden')");
wait_on_call("SELECT last_error IS NOT NULL OR total IS NOT NULL FROM outbox.replays WHERE batch_id = '$hidden'");
like(job($hidden, 'last_error'), qr/waits until/, 'events that wait hide none that a replay must wait for');
$nats->thaw;
outcome_of($hidden);
is_whole($hidden, 'HIDDEN', [ $nats->dump('OUTBOX', 'outbox.order.*.due') ], 'and it has those');

# This event comes due after the request, and cannot be published.
$active->stop;
undef $active;
$before = on_call('SELECT now()');
my $soon = (split /\n/, $source->safe_psql('shop', qq{
	BEGIN;
	SELECT outbox.enqueue('order', 'soon', 'audited', '{}', not_before => clock_timestamp() + interval '3 s');
	SELECT * FROM outbox.replay(from_time => '$before', target_stream => 'SOON', target_prefix => 'soon');
	SELECT pg_sleep(3);
	COMMIT}))[1] =~ s/\|.*//r;
replace_by($third);
like(outcome_of($soon), qr/^done/, 'a replay does not wait for an event that was not due at the request');

put($source, 'held', 'audited');
my $again_soon = "from_time => '$before', target_stream => 'SOON', target_prefix => 'soon'";
my $of_aggregate = ask("replay(aggregate_type => 'order', aggregate_id => '1', $again_soon)");
my $of_type = ask("replay(event_type => 'due', $again_soon)");

wait_on_call("SELECT state = 'done' OR last_error IS NOT NULL FROM outbox.replays WHERE batch_id = '$_'")
  foreach $of_aggregate, $of_type;
is(job($of_aggregate, 'state, last_error'), 'done|', 'nor for a paused event of another aggregate');
like(job($of_type, 'last_error'), qr/waits until/, 'but for one of another type, which may be a repeated successor');

done_testing();
