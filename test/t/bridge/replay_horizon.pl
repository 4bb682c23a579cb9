# What the source keeps for replays. A replay is whole, or says that it is not and names a time that would work.

use strict;
use warnings;

use OutboxBridge;
use OutboxReplay;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source');
my $node = new_cluster('sidecar', nats => $nats);
my $replays = 0;

sub on { return $node->safe_psql('postgres', $_[0]) }
sub owner { return source_sql($source, 'owner', $_[0]) }
sub publish { put($source, 1, $_) foreach @_; return wait_finished($source) || die 'not published' }
sub outcome { return @{ (sqlstates($node, 'postgres', "SELECT outbox.replay($_[0] target_stream => 'OUTBOX')"))[0] } }
sub warnings { return ($node->psql('postgres', "SELECT outbox.replay($_[0])"))[2] }

sub start
{
	$replays++;
	return start_replay($node, 'postgres', "$_[0] target_stream => 'R$replays', target_prefix => 'r$replays'");
}

# Waits for the end of a job, and returns its state and error.
sub ending
{
	my $job = "FROM outbox.replays WHERE batch_id = '$_[0]'";

	wait_for_query($node, 'postgres', "SELECT finished_at IS NOT NULL $job");
	return on("SELECT concat_ws(' ', state, last_error) $job");
}

sub replayed
{
	my $ending = ending($_[0]);

	return $ending if $ending ne 'done';
	return join(' ', map { attribute($_, 'type') } $nats->dump("R$replays"));
}

sub remove_sidecar
{
	wait_bridge($node, 'postgres', 'saved') or die 'not saved';
	on('DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
	wait_for_query($source, 'shop', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'});
	return end_lease($source);
}

sub start_sidecar
{
	bridge_to($node, 'postgres', $source, $_[0]);
	return wait_bridge($node, 'postgres', q{state = 'active'}) || die 'no takeover';
}

# Makes the events so far, and the record of their positions, older.
sub age
{
	my ($hours) = @_;

	return owner(qq{
		UPDATE outbox.source_event SET created_at = created_at - interval '$hours h';
		UPDATE outbox.source_sent SET read_at = read_at - interval '$hours h';
		UPDATE outbox.source_horizon SET up_to = up_to - interval '$hours h'});
}

# The restart ends a request that was made before. An answer that is on its way brings the old sweep back, so that is
# removed until a new one has begun.
sub sweep
{
	$node->restart;

	my $is_new = sprintf(q{(progress#>>'{sweep, began}')::timestamptz > '%s'}, on('SELECT now()'));

	return wait_for_query($node, 'postgres', qq{
		WITH removal AS (UPDATE outbox.bridge_source SET progress = progress - 'sweep' WHERE NOT $is_new)
		SELECT $is_new FROM outbox.bridge_source});
}

# ---------------------------------------------------------------- the record

is(owner(q{
	BEGIN;
	INSERT INTO outbox.source_receipt (id, xid, at, sidecar, reserved, name, open)
	SELECT i, '1', now(), gen_random_uuid(), 0, '', int8multirange(int8range(i * 10, i * 10 + 10))
	FROM generate_series(1, 2) i;
	SELECT outbox.source_finish('[
		{"receipt": 1, "outcome": "published", "numbers": "{[10,20)}", "runs": [[10, 985, 10]]},
		{"receipt": 2, "outcome": "published", "numbers": "{[20,28)}", "runs": [[20, 995, 8]]}]')
	FROM generate_series(1, 2) \g /dev/null
	SELECT count(*), max(cardinality(counts)) FROM outbox.source_sent WHERE lowest < 1000;
	SELECT * FROM outbox.source_runs(0, 2000);
	ROLLBACK}), "2|1\n10|28|975", 'runs that follow each other are joined, and a repeated report adds no event');

my $plan = q{SELECT outbox.source_replay_plan('{"aggregate_type": "61", "aggregate_id": "62"}')->'by_aggregate'};
is(owner(qq{
	BEGIN;
	$plan;
	SELECT outbox.enqueue('a', 'b', 'c', '{}') FROM generate_series(1, 50000) \\g /dev/null
	$plan;
	ROLLBACK}), "true\nfalse", 'a large aggregate is not read by its index');

my $find = q{outbox.source_find_aggregate('{"aggregate_type": "61", "aggregate_id": "62", "from_time": "-infinity"}'};
is(owner(qq{
	BEGIN;
	SELECT outbox.enqueue('a', 'b', 'c', '{}') \\g /dev/null
	INSERT INTO outbox.source_sent
	SELECT p, now(), ARRAY[CASE p WHEN 20000 THEN e.n ELSE 0 END], ARRAY[p], '{1}'
	FROM generate_series(1, 25000) p, outbox.source_event e;
	SELECT up_to, found_events ? '20000' FROM $find, 0, 30000);
	SELECT up_to, found_events ? '20000' FROM $find, 19999, 30000);
	ROLLBACK}), "19999|f\n30000|t", 'the search for an aggregate passes over many reports in parts');

# ------------------------------------------------------------------- trimming

start_sidecar();
publish(qw(a b));
age(20);
publish(qw(c d));
remove_sidecar();
start_sidecar();
is(warnings(''), '', 'a source that has trimmed nothing serves all of its time');

on('SELECT outbox.pause()');
my @ids = map { start("from_time => '2020-01-01', $_") } '', q{aggregate_type => 'order', aggregate_id => '1',};
my $each_job = 'FROM unnest(ARRAY[' . join(', ', map { "'$_'::uuid" } @ids) . ']) id';
age(10);
sweep();
is(owner('SELECT count(*) FROM outbox.source_event'), 4, 'trimming waits for a replay');
on("SELECT outbox.replay_cancel(id) $each_job");
sweep();
ok(wait_source($source, 'c d'), 'but not for a cancelled one');
on("SELECT outbox.resume(), outbox.replay_resume(id) $each_job");
like(ending($ids[1]), qr/^stopped .*has removed events/, 'a replay of one aggregate notices what was trimmed');
on("SELECT outbox.replay_cancel('$ids[1]')");
ending($ids[0]);
like(on(q{SELECT detail || remedy FROM outbox.health() WHERE reason = 'replay_stopped'}),
	qr/has removed events before they were sent.*Start a new replay/, 'and so does any other');
on("SELECT outbox.replay_cancel('$ids[0]')");

start_sidecar('7 days');
my ($state, $text) = outcome(q{from_time => now() - interval '2 days',});
is($state, 'P0002', 'a trimmed range is refused, although keep is longer now');
my ($time) = $text =~ /from_time => ('[^']+')/ or die "no time in: $text";
is(replayed(start("from_time => $time,")), 'c d', 'the time in the hint works');
is((outcome("from_time => timestamptz $time - interval '1 us',"))[0], 'P0002', 'and is the first that does');

my ($begin) = warnings('') =~ /WARNING: +the replay begins at (.*)\nDETAIL: +It also sends/;
is("'$begin'", $time, 'without a start, a replay says where it begins');
my $id = start('');
is(replayed($id), 'c d', 'it sends what the source has');
is(on("SELECT quote_literal(from_time) FROM outbox.replays WHERE batch_id = '$id'"), $time, 'its job has that time');
like((outcome("from_time => '2020-01-01', to_time => timestamptz $time - interval '1 h',"))[1],
	qr/no from_time works(?!.*from_time =>)/s, 'a range that ends before that time gets no from_time');

# Under steady traffic, each sweep removes events up to the age of keep.
start_sidecar('1 day');
my ($lasting) = (outcome(q{from_time => '2020-01-01',}))[1] =~ /from_time => ('[^']+')/;
my $horizon = owner('SELECT up_to FROM outbox.source_horizon');
owner(q{SELECT outbox.source_move_horizon('trimmed', now() - interval '1 day' + interval '10 min')});
is(replayed(start("from_time => $lasting,")), 'c d', 'the time in the hint still works after ten minutes of trimming');
owner("UPDATE outbox.source_horizon SET up_to = '$horizon'");
start_sidecar('7 days');

# ---------------------------------------------------- a resend and an erasure

remove_sidecar();
$nats->tool('delete', 'OUTBOX');
owner('SELECT outbox.source_resend()');
start_sidecar('7 days');
publish('e');
put($source, 2, 'secret');
wait_finished($source) or die 'not published';
remove_sidecar();
start_sidecar('7 days');

# The job has read the event when the erasure comes, and the log is empty.
$id = start("from_time => $time, rate => 1,");
wait_until(60, sub { ($nats->info("R$replays") // {})->{messages} });
on('SELECT outbox.pause()');
on(q{SELECT * FROM outbox.erase('order', '2')});
on('SELECT outbox.resume()');
is(replayed($id), 'c d e', 'an event that is erased during a replay is left out');

$id = start("from_time => $time,");
is(replayed($id), 'c d e', 'after outbox.source_resend(), each event comes once');
is_deeply([ replay_problems($nats, "R$replays", $id, [ $nats->dump('OUTBOX') ], prefix => "r$replays.") ], [],
	'with its new position');

# ------------------------------------------------------------------ a restore

my $dump = "$PostgreSQL::Test::Utils::tmp_check/shop.dump";
$source->safe_psql('postgres', 'CREATE DATABASE restored OWNER owner');
system_or_bail('pg_dump', '-Fc', '--no-sync', '-f', $dump, '-d', source_conninfo($source, 'owner'));
system_or_bail('pg_restore', '--exit-on-error', '-d', source_conninfo($source, 'owner', 'restored'), $dump);
source_sql($source, 'owner', q{SELECT outbox.source_confirm('OUTBOX')}, 'restored');
publish('f');
on('SELECT outbox.pause()');
$id = start("from_time => $time,");
on(sprintf(q{SELECT outbox.bridge('%s', '7 days')}, source_conninfo($source, 'sidecar', 'restored')));
wait_bridge($node, 'postgres', q{state = 'active' AND rewound_at IS NOT NULL}) or die 'no alarm';
on('SELECT outbox.resume()');
like(ending($id), qr/^stopped .*set back/, 'a job stops if its source is set back');
like(warnings("from_time => $time"), qr/WARNING: .*may lack events.*set back/s, 'a dry run warns of what it has lost');
($state, $text) = outcome("from_time => $time,");
is($state, 'P0002', 'and a new job is refused');
on($text =~ /(SELECT [^;]*;)/);
is(warnings("from_time => $time"), '', 'until the loss is accepted');
is(replayed(start("from_time => $time,")), 'c d e f', 'it then reads the restored source, and the log');

# --------------------------------------------------------- without the source

my $request = on(q{
	SELECT r.request FROM outbox.replay_job j, outbox.takeover_request(j, 'horizon', 0) r
	ORDER BY j.requested_at DESC LIMIT 1});
my $read = "SELECT outbox.source_read('$request')";
is_deeply(
	[ map { $_->[0] } sqlstates($source, 'restored', $read, "SELECT outbox.source_detach(); $read",
		"UPDATE outbox.source_receipt SET id = id - 1000000; $read") ],
	[qw(00000 55000 40001)], 'a detached copy refuses a replay, and a source that has lost receipts puts it off');
on('SELECT outbox.unbridge()');
($state, $text) = outcome("from_time => $time,");
like("$state $text", qr/^P0002 .*bridge is removed.*Call again/s, 'without a bridge, the range is refused');
($state, $text) = outcome('');
is($state, 'P0002', 'and so is a replay without a start');
is(replayed(start(($text =~ /(from_time => '[^']+')/)[0] . ',')), 'f', 'the time in its hint gives the log alone');

check_no_crash($node);
done_testing();
