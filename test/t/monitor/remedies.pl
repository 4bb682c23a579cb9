# The SQL in each remedy of outbox.health() runs as it is printed: as an operator, or as the role that the remedy
# names. Remedies with the arguments of a case are provoked, and must end their reason.

use strict;
use warnings;

use File::Basename;
use OutboxHealth;
use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start(max_payload => 4096);
my $node = new_cluster('main', nats => $nats, extra => "max_prepared_transactions = 2\n");

use_node($node);
create_health_waits($node, 'postgres');
sql(q{
	CREATE ROLE "The App" LOGIN; GRANT CREATE ON SCHEMA public TO "The App";
	SELECT outbox.grant_producer('The App'), outbox.grant_consumer('The App')});
healthy('at the start');

sub as_app { my ($query) = @_; return sql(qq{SET ROLE "The App"; $query}) }

sub await
{
	my ($reason, $count) = @_;

	return ok(
		wait_for_query($node, 'postgres', "SELECT count(*) = $count FROM outbox.health() WHERE reason = '$reason'"),
		$count ? "$reason is reported" : "$reason has ended");
}

# Runs all statements of the remedy, or those that match. Returns their output.
sub cure
{
	my ($reason, $choice) = @_;

	await($reason, 1);
	my $output = follow_remedy(remedy($reason), $choice);
	await($reason, 0);
	return $output;
}

# --- the general remedy of every reason; t/citus runs the one that needs Citus
my @general = split(/\n/, sql(q{SELECT DISTINCT remedy FROM outbox.health_reasons WHERE reason <> 'citus_not_atomic'}));
follow_remedy($_) foreach grep { remedy_statements($_) } @general;

# --- the warnings that the manual gives for the same steps
my %warning_of = (
	standby_absent => qr/do not restart the primary/i,
	stream_lost_events => qr/readers.*one at a time/,
	waits_for_worker => qr/standbys first/,
	wrong_version => qr/standbys first.*lock_timeout.*ALTER EXTENSION/i);

like(sql("SELECT remedy FROM outbox.health_reasons WHERE reason = '$_'"), $warning_of{$_}, "$_ has its warning")
  foreach sort keys %warning_of;

# --- causes and consequences
sub remedy_beside
{
	my ($reason, $cause, $detail) = @_;

	return sql(qq{
		SELECT remedy FROM outbox.judge_findings(
			'[{"reason": "$reason", "remedy": "Its own."}, {"reason": "$cause", "detail": "$detail"}]')
		WHERE reason = '$reason'});
}

like(remedy_beside($_, 'invalid_setting', 'x; stopped: removal'), qr/^Its own/, "$_ does not follow from retention")
  foreach qw(subscription_stopped events_retried source_unreachable replay_stopped);
like(remedy_beside('subscription_stopped', $_, 'x'), qr/^Its own/, "$_ need not stop a subscription")
  foreach qw(launcher_missing worker_waits_for_lock);
like(remedy_beside($_, 'invalid_setting', 'x; stopped: removal, publishing, replays, subscriptions'),
	qr/^Resolve invalid_setting.*Its own/, "$_ keeps its remedy after that of a cause")
  foreach qw(subscription_stopped events_retried retention_held_up replay_stopped);

like(remedy_beside('backlog_late', 'aggregates_blocked', 'x'), qr/^Resolve aggregates_blocked/,
	'the events of a blocked aggregate become late');
is( sql(q{
		SELECT string_agg(reason, ' ') FROM outbox.judge_findings(
			'[{"reason": "aggregates_blocked"}, {"reason": "dead_letters"}, {"reason": "not_connected"}]')}),
	'not_connected aggregates_blocked dead_letters', 'an outage comes before a blocked aggregate');

# --- events
sql(q{SELECT outbox.pause('it''s; odd', 'outbox.>')});
cure('paused');
sql('SELECT outbox.disarm()');
await('not_armed', 1);
like(remedy('not_armed'), qr/own NATS server and archive.*outbox\.arm/, 'a staging copy is warned before it is armed');
cure('not_armed');
foreach my $archive (q{archive_url = 'http://user:secret@archive.invalid/events'}, q{archive_directory = '/secret'})
{
	my ($name) = $archive =~ /(\w+)/;
	my $notice = ($node->psql('postgres', qq{
		BEGIN; SET LOCAL outbox.$archive; SET LOCAL ROLE on_call; SELECT outbox.disarm(), outbox.arm(); ROLLBACK}))[2];

	like($notice, qr/NOTICE: .*outbox\.$name$/m, "arm() tells an operator of $name");
	unlike($notice, qr/secret/, 'but not its value');
}
is(($node->psql('postgres', 'BEGIN; SELECT outbox.disarm(), outbox.arm(); ROLLBACK'))[2], '', 'and is otherwise quiet');

foreach my $case ([ skip => 'dead_letters' ], [ block => 'aggregates_blocked' ], [ park => 'aggregates_blocked' ])
{
	my ($policy, $reason) = @$case;

	$node->append_conf('postgresql.conf', "outbox.poison_policy = $policy");
	$node->restart;
	my $id = as_app("SELECT outbox.enqueue_text('order', '$policy', 'placed', repeat('x', 9000))");
	await($reason, 1);
	like(follow_remedy(remedy($reason), qr/^(?!.*(?:discard|agg_hash))/), qr/$id.*\n1$/,
		"$policy: it lists and redrives the event");

	# The cause stays, so the event is parked again.
	if ($policy eq 'park')
	{
		await($reason, 1);
		is(follow_remedy(remedy($reason), qr/agg_hash/), 1, 'park: its last statement redrives what is parked');
	}
	is(cure($reason, qr/discard/), 1, "$policy: or it discards the event");
}

my $log = -s $node->logfile;
alter_system($node, 'outbox.poison_policy = skip');
my $id = as_app(q{SELECT outbox.enqueue_text('order', '72', 'placed', repeat('x', 9000))});
my $logged = qr/becomes a dead letter\n.*\n.*HINT: (.*)\n/;
$node->wait_for_log($logged, $log);
is(follow_remedy(slurp_file($node->logfile, $log) =~ $logged), 1, "the log's hint redrives it");
await('dead_letters', 1);
like(remedy('dead_letters'), qr/give up.*after later ones/, 'the remedy names the price of each choice');
is(follow_remedy(error_of("SELECT outbox.discard('$id')") =~ /HINT: (.*)/), 1, 'an id as the reason gets a hint');
await('dead_letters', 0);

sql(q{SELECT outbox.replay(query => 'TABLE nothing', target_stream => 'OUTBOX')});
cure('replay_stopped');

# --- subscriptions
as_app(q{
	CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE plpgsql AS 'BEGIN RAISE $$refused$$; END';
	SELECT outbox.subscribe('OUTBOX', 'it''s', 'public.handle', max_attempts => 1)});
$id = as_app(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
await('messages_parked', 1);
like(remedy('messages_parked'), qr/give up.*after later ones/, 'the remedy names the price of each choice');
$logged = qr/is parked\n.*\n.*HINT: (.*)\n/;
my ($listing) = remedy_statements(slurp_file($node->logfile, $log) =~ $logged);
like(as_app($listing // ''), qr/$id/, "the log's hint shows the consumer its parked message");
as_app(q{SELECT outbox.pause_subscription('OUTBOX', 'it''s')});
like(cure('messages_parked'), qr/$id.*\n1\n1\n0$/, 'the remedy lists, retries and discards it');
cure('subscription_paused');

sql('SELECT outbox.disarm()');
await($_, 1) foreach qw(not_armed subscription_stopped);
my $first = sql('SELECT remedy FROM outbox.health() LIMIT 1');
like($first, qr/outbox\.arm\(\)/, 'the first remedy of a copy with a subscription is to arm it');
follow_remedy($first);
healthy('armed');

as_app(q{
	CREATE OR REPLACE FUNCTION handle(outbox.message) RETURNS void LANGUAGE plpgsql
	AS 'BEGIN ASSERT $1.event_type = $$good$$; END';
	SELECT outbox.alter_subscription('OUTBOX', 'it''s', poison_policy => 'park');
	SELECT outbox.enqueue('order', '1', type, '{}') FROM unnest('{bad, good}'::text[]) type});
wait_for_query($node, 'postgres', 'SELECT count(*) = 2 FROM outbox.parked_messages') or die 'not parked';
like(follow_remedy(remedy('messages_parked'), qr/FROM/), qr/SQLSTATE.*\n.*earlier message/, 'only one has failed');
follow_remedy(remedy('messages_parked'), qr/discard/);
unlike(remedy('messages_parked'), qr/discard|repair/, 'a message that was not tried needs only a retry');
cure('messages_parked');

sql('ALTER ROLE "The App" RENAME TO renamed');
like(sql('SELECT detail FROM outbox.health()'), qr/role "The App"/, 'a renamed role is reported at once');
like(error_of(q{SET ROLE renamed; SELECT outbox.unsubscribe('OUTBOX', 'it''s')}), qr/HINT: .*run_as/, 'with a hint');
$node->restart;
follow_remedy(remedy('subscription_stopped') =~ s/'ROLE'/'renamed'/r);
await('subscription_stopped', 0);
sql(q{
	ALTER ROLE renamed RENAME TO "The App";
	SELECT outbox.alter_subscription('OUTBOX', 'it''s', run_as => 'The App')});

foreach my $case ([ messages_missed => '1, 0' ], [ messages_in_doubt => '0, 1' ])
{
	sql("INSERT INTO outbox.subscription_loss SELECT id, $case->[1], 1, 1 FROM outbox.subscription");
	like(remedy($case->[0]), qr/repair.*backfill.*inbox_accept_version.*forget_missed/, 'it warns of old events');
	like(remedy($case->[0]), qr/nothing from before a partial rewind.*"From a replay" in docs.read-models/,
		'and of those that the inbox has forgotten');
	cure($case->[0]);
}
as_app(q{SELECT outbox.unsubscribe('OUTBOX', 'it''s', forget => true)});

# --- tables
as_app(q{
	CREATE TABLE "Old" (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb);
	SELECT outbox.adopt('"Old"', 'debezium', backlog => 'false');
	ALTER TABLE "Old" DISABLE TRIGGER outbox_adopted});
cure('adoption_disabled');

as_app(q{
	CREATE TABLE "Parts" (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF "Parts" DEFAULT;
	CREATE TABLE guarded (id int PRIMARY KEY);
	SELECT outbox.capture('"Parts"', replicated => true), outbox.guard('guarded')});
foreach my $case ([ 'ONLY "Parts"', 'capture_broken' ], [ 'part', 'capture_broken' ], [ 'guarded', 'guard_broken' ])
{
	as_app("ALTER TABLE $case->[0] DISABLE TRIGGER USER");
	my ($backfill) = remedy($case->[1]) =~ /(CALL .*?;)/;
	cure($case->[1]);
	is(defined $backfill, $case->[1] eq 'capture_broken', 'only a capture needs a backfill');
}

as_app(q{
	CREATE TABLE orders (id int PRIMARY KEY, secret text, gone int);
	SELECT outbox.capture('orders', except_columns => '{secret, gone}'); ALTER TABLE orders DROP gone});
like($_, qr/arguments.*outbox\.captures/, 'advice to replace a capture says to keep its arguments')
  foreach error_of('TRUNCATE orders'), sql(q{SELECT remedy FROM outbox.lint() WHERE problem ~ '"gone"'});
as_app(q{SELECT outbox.uncapture('orders')});

my $page = slurp_file(dirname(__FILE__) . '/../../../docs/failures.md');
follow_remedy($_) foreach $page =~ /^```sql\n(.*?)\n```/msg;

my $session = $node->background_psql('postgres', extra_params => [ '-U', 'The App' ]);
my $locker = $node->background_psql('postgres');
my $pid = $locker->query_safe('BEGIN; LOCK TABLE outbox.pauses; SELECT pg_backend_pid()');
like(follow_remedy(remedy('tables_locked')), qr/^$pid\|/m, 'tables_locked: the remedy finds the holder');
$locker->quit;

# --- transactions
alter_system($node, q{outbox.lag_warning = '20ms'});
foreach my $choice (qr/COMMIT/, qr/ROLLBACK/)
{
	as_app(q{BEGIN; SELECT outbox.enqueue('order', '2', 'placed', '{}'); PREPARE TRANSACTION 'it''s'});
	cure('transaction_open', $choice);
}
$session->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
await('snapshot_held', 1);
like(remedy('snapshot_held'), qr/changes are lost/, 'the remedy names the price of ending a transaction');
cure('snapshot_held');
$session->{run}->kill_kill;

check_no_crash($node);
done_testing();
