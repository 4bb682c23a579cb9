# An operator who has only the source pauses, redrives, discards and replays, and follows the remedies of its health.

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
my $source = new_source('source', initdb => [ '--encoding=LATIN1', '--locale=C' ]);
my $sidecar = new_cluster('sidecar', nats => $nats, initdb => [ '--encoding=UTF8', '--locale=C' ],
	extra => "outbox.max_payload = 100000\noutbox.max_pending = 20");

sub published
{
	my ($aggregate) = @_;

	return join(' ', map { attribute($_, 'type') } $nats->dump('OUTBOX', "outbox.order.$aggregate.>"));
}

# The sidecar refuses such an event, and a redrive overrules that.
sub put_large
{
	return source_sql($source, 'app', "SELECT outbox.enqueue_text('order', '$_[0]', 'large', repeat('x', 200000))");
}

sub error_of
{
	my ($sql, $role) = @_;

	return ($source->psql('shop', "SET ROLE $role; $sql", extra_params => [ '-v', 'VERBOSITY=verbose' ]))[2];
}

sub wait_ok { return wait_on_call('SELECT string_agg(coalesce(reason, verdict), $$ $$) FROM outbox.health()', 'ok') }

# Runs the statements of a remedy that match, in one go.
sub follow
{
	my ($remedy, $choice) = @_;
	my @statements = grep { $_ =~ $choice } remedy_statements($remedy) or die "nothing to run in: $remedy";

	return on_call(join(";\n", @statements));
}

use_source($source);

# ------------------------------------------------------------ who may ask what

my @calls = (
	'pause()', 'resume()', 'redrive()', q{discard('no', event_type => 'a')}, q{replay(target_stream => 'R')},
	'replay_cancel(gen_random_uuid())', 'replay_resume(gen_random_uuid())', q{forget_loss('OUTBOX')},
	'forget_bridge_alarm()', 'reset_stats()');

$source->safe_psql('shop', 'CREATE ROLE others');
source_sql($source, 'owner', "SELECT outbox.grant_$_('others')") foreach qw(producer consumer reader monitor bridge);
is_deeply([ grep { error_of("SELECT outbox.$_", 'others') !~ /42501/ } @calls, q{source_ask('pause', '{}')} ], [],
	'a role of all other kinds can ask for nothing');
like(error_of(q{INSERT INTO outbox.source_request (request_id, action) VALUES (gen_random_uuid(), 'pause')}, $_),
	qr/42501/, "$_ cannot write a request") foreach qw(others on_call);

my %refusals = (
	q{pause(subject => 'a b')} => '22023',
	'redrive(max_events => -1)' => '22023',
	q{discard('no filter')} => '22023',
	q{discard('', event_type => 'a')} => '22023',
	q{replay(target_stream => 'a.b')} => '22023',
	q{replay(target_stream => 'R', rate => 0)} => '22023',
	q{replay(aggregate_id => '1', target_stream => 'R')} => '22023',
	'replay(dry_run => false)' => '22023',
	q{replay(target_stream => 'R', archive => '/tmp')} => '0A000',
	q{replay(target_stream => 'R', query => 'SELECT 1')} => '0A000',
	q{replay(target_stream => 'R', clickhouse => 'https://clickhouse.example.com/a/b')} => '0A000',
	q{replay(target_url => 'nats://nats.example.com')} => '0A000',
	q{replay(subject => 'outbox.>')} => '0A000',
	'replay_cancel(gen_random_uuid())' => '42704',
	'replay_resume(NULL)' => '42704',
	q{pause(reason => repeat('x', 20000))} => '54000');
like(error_of("SELECT outbox.$_", 'on_call'), qr/ERROR:  $refusals{$_}/, "$_ is refused at once")
  foreach sort keys %refusals;
on_call('BEGIN; SELECT outbox.pause(); ROLLBACK');
is(on_call('SELECT count(*) FROM outbox.requests'), 0, 'neither these calls nor a rolled-back one leave a request');

# ---------------------------------------------------------------------- pauses

my $reason = q{U&'caf\00e9''); DROP TABLE outbox.pauses; --'};
my $pause = ask("pause('order', reason => $reason)");

like(follow(finding('request_waiting'), qr/requests/), qr/^$pause\|pause\|.*\|on_call\|.*\|waiting\|/,
	'without a sidecar, a request waits, and health says so');
put($source, 1, 'paused');
bridge_to($sidecar, 'postgres', $source);
is(outcome_of($pause), 'done|true|', 'the first sidecar carries it out');
is(on_call("SELECT aggregate_type, reason = $reason, paused_by FROM outbox.pauses"), 'order|t|on_call',
	'the source shows the pause, with its reason as text');
is(outcome(q{pause('order')}), 'done|false|', 'a request has the result of the function');

source_sql($source, 'app', q{SELECT count(outbox.enqueue('order', '2', 'more', '{}')) FROM generate_series(1, 50)});
wait_for_query($sidecar, 'postgres', 'SELECT count(*) = 20 FROM outbox.events');
is(published(1), '', 'nothing of that type is published');
follow(finding('paused'), qr/resume/);
ok(wait_finished($source), 'the remedy ends the pause, although the sidecar is too full to read');
is(on_call('SELECT count(*) FROM outbox.pauses'), 0, 'and the view is empty');

my $operator = $source->background_psql('shop');
$operator->query_safe('SET ROLE on_call; SET client_min_messages = warning; BEGIN; SELECT outbox.pause()');
put($source, 1, 'beside');
is(outcome('reset_stats()'), 'done||', 'an open transaction with a request holds up no other request');
ok(wait_finished($source), 'and no event');
$operator->quit;

# ---------------------------------------------------------------- dead letters

my $dead = put_large('redriven');
put($source, 'redriven', 'later');
my $remedy = finding('aggregates_blocked');
my $columns = 'position, event_id, aggregate_type, aggregate_id, event_type, subject, attempts, error_code, last_error,
	failed_at, state, agg_hash, may_be_delivered';

is(on_call("SELECT $columns FROM outbox.dead_letters"),
	$sidecar->safe_psql('postgres', "SELECT $columns FROM outbox.dead_letters"), 'the source shows the dead letter');
like(follow($remedy, qr/blocked_aggregates/), qr/^order\|redriven\|\d+\|$dead\|blocked\|[^|]+\|1\|/,
	'and what waits for it');
like(on_call("SELECT value FROM outbox.trace('$dead') WHERE fact = 'state'"), qr/failed/, 'the role may trace it');
is(outcome_of(follow($remedy, qr/redrive/)), 'done|1|', 'the remedy redrives it');
wait_finished($source);
is(published('redriven'), 'large later', 'it arrives once, and in order');

put_large('discarded');
put($source, 'discarded', 'later');
finding('aggregates_blocked', 'order discarded waits');
is(outcome_of(follow(finding('dead_letters'), qr/discard/)), 'done|1|', 'the other remedy discards one');
wait_finished($source);
is(published('discarded'), 'later', 'and its aggregate goes on');

put_large("several_$_") foreach 1 .. 3;
wait_on_call('SELECT count(*) = 3 FROM outbox.dead_letters');
my $one = q{SELECT outbox.discard('unwanted', event_type => 'large', max_events => 1)};
is(join(' ', map { outcome_of($_) } split(/\n/, on_call("BEGIN; $one; $one; SELECT outbox.redrive(); COMMIT"))),
	'done|1| done|1| done|1|', 'each request of a transaction sees what the earlier ones have done');
wait_finished($source);
is(join(',', map { published("several_$_") } 1 .. 3), ',,large', 'so two are discarded, and one is redriven');

$sidecar->safe_psql('postgres', q{ALTER SYSTEM SET outbox.poison_policy = park; SELECT pg_reload_conf()});
wait_for_query($sidecar, 'postgres', q{SELECT current_setting('outbox.poison_policy') = 'park'});
put_large('parked');
put($source, 'parked', 'later');
wait_on_call(q{SELECT count(*) = 2 FROM outbox.dead_letters WHERE state = 'parked'});
follow(finding('aggregates_blocked', 'order parked waits'), qr/discard|agg_hash/);
wait_finished($source);
is(published('parked'), 'later', 'the two calls that free a parked aggregate need no pause between them');

# --------------------------------------------------------------- bad requests

my @ids = split(/\n/, on_call(q{BEGIN; SELECT outbox.forget_loss(NULL); SELECT outbox.resume(); COMMIT}));

like(outcome_of($ids[0]), qr/^failed\|\|stream must not be null\. Losses are/, 'a bad request ends with its error');
is(outcome_of($ids[1]), 'done|false|', 'and the next one is carried out');
my $damaged = source_sql($source, 'owner', q{
	INSERT INTO outbox.source_request (request_id, action, call)
	VALUES (gen_random_uuid(), 'replay', '\xff'), (gen_random_uuid(), 'purge', '{}') RETURNING request_id});
wait_for_query($source, 'shop', q{SELECT count(*) = 3 FROM outbox.source_request WHERE state = 'failed'});
source_sql($source, 'owner', "DELETE FROM outbox.source_request WHERE request_id = '$_'") foreach split(/\n/, $damaged);
put($source, 1, 'after');
ok(wait_finished($source), 'a damaged or unknown one holds up no event');
ok(wait_ok(), 'health is ok');

# --------------------------------------------------------------------- replays

my $count = 'SELECT of_type, events, bytes, first_position, last_position FROM outbox.replay';

is(on_call("$count($_)"), $sidecar->safe_psql('postgres', "$count($_)"), "a dry run ($_) counts as on the sidecar")
  foreach ('', q{event_type => 'later'}, q{aggregate_type => 'order', aggregate_id => '1'},
	'from_position => 5, to_position => 9', q{to_time => '2020-01-01'});

my $id = ask(q{replay(subject => 'outbox.order.2.more', target_stream => 'SOME', target_prefix => 'some')});
is(outcome_of($id), 'done||', 'a replay is carried out');
is_deeply([ replay_problems($nats, 'SOME', $id, [ $nats->dump('OUTBOX', 'outbox.order.2.more') ], prefix => 'some.') ],
	[], 'with its filter and its target');
is(on_call("SELECT done, total, requested_by FROM outbox.$_ = '$id'"), '50|50|on_call', "its figures are in $_")
  foreach ('requests WHERE request_id', 'replays WHERE batch_id');

$id = ask(q{replay(target_stream => 'ALL', target_prefix => 'all', rate => 10)});
wait_on_call("SELECT done > 0 FROM outbox.replays WHERE batch_id = '$id'");
is(outcome("replay_cancel('$id')"), 'done|true|', 'a replay can be cancelled');
is(outcome_of($id), 'cancelled||', 'the view says so');
ok(never_within(2, sub { $nats->info('ALL')->{messages} == $nats->info('OUTBOX')->{messages} }), 'and it ends');
is(outcome("replay_resume('$id')"), 'done|true|', 'it can be resumed');
is(outcome_of($id), 'done||', 'and then ends');
is_deeply([ replay_problems($nats, 'ALL', $id, [ $nats->dump('OUTBOX') ], prefix => 'all.') ], [], 'whole');

# The stream SOME has these subjects.
$id = ask(q{replay(target_stream => 'CLASH', target_prefix => 'some')});
ask(q{pause('unrelated')});
$remedy = finding('replay_stopped', $id);
isnt(on_call("SELECT last_error FROM outbox.requests WHERE request_id = '$id'"), '',
	'a replay in trouble has its error');
like(finding('paused', 'unrelated'), qr/resume/, 'health names it beside another finding');
follow($remedy, qr/replay_cancel/);
follow(finding('paused'), qr/resume/);
ok(wait_ok(), 'the remedies end both');

# --------------------------------------------------------------- a lost stream

my @originals = map { $_->{msg_id} } $nats->dump('OUTBOX');

$nats->api('STREAM.DELETE.OUTBOX', '');
my $newer = put($source, 'lost', 'after_the_loss');
$remedy = finding('stream_lost_events');
is(outcome_of(follow($remedy, qr/replay\(/)), 'done||', 'the remedy for a lost stream replays into it');
is_deeply([ sort map { $_->{headers}{'x-original-event-id'} // () } $nats->dump('OUTBOX') ],
	[ sort @originals, $newer ], 'all events');
is(outcome_of(follow($remedy, qr/forget_loss/)), 'done|true|', 'and ends the alarm');
ok(wait_ok(), 'health is ok again');

$sidecar->safe_psql('postgres', q{SELECT outbox.route('invoice', 'BILLING', 'billing.{event_type}')});
source_sql($source, 'app', q{SELECT outbox.enqueue('invoice', '1', 'sent', '{}')});
wait_finished($source);
foreach my $case ([ OUTBOX => 'order', 'BILLING' ], [ BILLING => 'invoice', 'OUTBOX' ])
{
	my ($lost, $type, $other) = @$case;
	my $in_other = $nats->info($other)->{messages};

	$nats->api("STREAM.DELETE.$lost", '');
	source_sql($source, 'app', "SELECT outbox.enqueue('$type', 'lost', 'after_the_loss', '{}')");
	$remedy = finding('stream_lost_events');
	outcome_of(follow($remedy, qr/replay\(/));
	is(scalar(grep { $_->{headers}{'x-replay'} } $nats->dump($lost)),
		on_call("SELECT count(*) FROM outbox.events WHERE aggregate_type = '$type' AND publish_state = 'published'"),
		"with routes, the remedy refills $lost");
	is($nats->info($other)->{messages}, $in_other, 'and sends nothing to the other stream');
	follow($remedy, qr/forget_loss/);
	wait_ok();
}

outcome(q{pause(subject => 'outbox.mail.>')});
source_sql($source, 'app', q{SELECT outbox.enqueue('mail', '1', 'sent', '{}')});
is(outcome(q{replay(aggregate_type => 'order', target_stream => 'BESIDE', target_prefix => 'beside')}), 'done||',
	'a replay does not wait for the events of another type');

# ------------------------------------------------------------ all other remedies

my $known = source_sql($source, 'owner', q{
	SELECT string_agg(name, '|') FROM (SELECT proname, pronamespace FROM pg_proc
	                                   UNION SELECT relname, relnamespace FROM pg_class) o (name, schema)
	WHERE schema = 'outbox'::regnamespace});
my $settings = $sidecar->safe_psql('postgres',
	q{SELECT string_agg(substr(name, 8), '|') FROM pg_settings WHERE name ^@ 'outbox.'});
my $declared = $sidecar->safe_psql('postgres',
	q{SELECT string_agg(format('(%L, %L)', reason, remedy), ', ') FROM outbox.declared_reasons()});

is_deeply(
	[   grep { /\boutbox\.(?!(?:$known|$settings)\b)|\bALTER\b|\bpg_\w+/ } split(/\n/, source_sql($source, 'owner',
			"SELECT reason, outbox.source_remedy(reason, remedy) FROM (VALUES $declared) d (reason, remedy)"))
	],
	[], 'no remedy of a sidecar reaches the source with a command for another server');

check_no_crash($sidecar);
done_testing();
