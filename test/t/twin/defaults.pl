# Calls that leave each option at its default run under the last release and under this tree. No drawn history has
# these calls, because a generator avoids what loses an event. Each answer is the same, or OutboxDifferences.pm has both.

use strict;
use warnings;

use List::Util qw(pairs);
use OutboxTest;
use OutboxTwin;
use OutboxTwinAnswers;
use Test::More;

my @sides = start_sides(extra => 'outbox.max_open_aggregates = 1000');

my $handler = q{CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS ''};
my $captured = q{CREATE TABLE t (id serial PRIMARY KEY, state text); SELECT FROM outbox.capture('t')};
my $envelopes = q{
	CREATE TABLE wolverine (id uuid PRIMARY KEY, destination text, body bytea, message_type text);
	CREATE TABLE masstransit ("SequenceNumber" bigint PRIMARY KEY, "EnqueueTime" timestamptz, "SentTime" timestamptz,
		"InboxMessageId" uuid, "OutboxId" uuid, "MessageId" uuid, "ContentType" text, "MessageType" text, "Body" text)};
my $reused_id = q{
	SELECT count(outbox.enqueue('a', i, 'e', '{}', event_id => md5('id')::uuid, on_conflict => 'return'))
	FROM generate_series(1, 3) i};
my $restored_row = qq{
	$captured; SET application_name = pg_restore; SET check_function_bodies = off; SET row_security = off;
	INSERT INTO t VALUES (1)};
my $bad_subject = q{
	CREATE TABLE t (id uuid, aggregatetype text, aggregateid text, type text, payload jsonb);
	SELECT FROM outbox.adopt('t', 'debezium', subject => 'type'); INSERT INTO t VALUES (NULL, 'a', '1', 'no subject')};
my $ef_core_with_uuid = q{
	CREATE TABLE t (id uuid PRIMARY KEY, type text, content text, processed_on_utc timestamptz);
	SELECT FROM outbox.adopt('t', 'ef-core', aggregate_id => 'type')};
my $move = q{RESET ROLE; ALTER SCHEMA outbox RENAME TO outbox_kit; CREATE EXTENSION outbox};

my @with_extension = (
	'one id for three events' => $reused_id,
	'one id for one event' => q{
		SELECT count(outbox.enqueue('a', 1, 'e', '{}', event_id => md5('same')::uuid, on_conflict => 'return'))
		FROM generate_series(1, 3)},
	'lastval' => qq{$captured; INSERT INTO t VALUES (-nextval('t_id_seq')); SELECT lastval() > 0},
	'a dropped table' => "$captured; DROP TABLE t",
	'a dropped schema' => q{
		CREATE SCHEMA s CREATE TABLE t (id int PRIMARY KEY); SELECT FROM outbox.capture('s.t'); DROP SCHEMA s CASCADE},
	'a dropped key' => "$captured; ALTER TABLE t DROP id; INSERT INTO t VALUES ('new')",
	'two tables of one name' => qq{
		$captured; CREATE SCHEMA s CREATE TABLE t (id int PRIMARY KEY); SELECT FROM outbox.capture('s.t')},
	'the policy of relays' => 'SHOW outbox.poison_policy',
	'the policy of a subscription' => qq{
		$handler; SELECT FROM outbox.subscribe('S', 'd', 'handle'); SELECT poison_policy FROM outbox.subscriptions},
	'a percent sign' => q{SELECT FROM outbox.subscribe_queue('S', 'tax20%')},
	'a percent sign in a route' => q{SELECT FROM outbox.route('tax', 'TAX20%', 'tax.{event_type}')},
	'a forgotten filter' => qq{
		$handler; SELECT FROM outbox.subscribe('S', 'd', 'handle', subject => 'a.b');
		SELECT FROM outbox.subscribe('S', 'd', 'handle')},
	'a route that overtakes' => qq{
		$handler; SELECT FROM outbox.subscribe('OUTBOX', 'd', 'handle'); SELECT FROM outbox.enqueue('a', 1, 'e', '{}');
		SELECT FROM outbox.route('a', 'A')},
	'a dropped column of a condition' => q{
		CREATE TABLE t (id int PRIMARY KEY, state text);
		SELECT FROM outbox.capture('t', insert_event => 'new', condition => 'NEW.state IS NULL');
		ALTER TABLE t DROP state CASCADE},
	'a condition on a column that the event lacks' => q{
		CREATE TABLE t (id int PRIMARY KEY, state text);
		SELECT FROM outbox.capture('t', update_event => 'e', condition => 'NEW.state IS NULL', columns => '{id}')},
	'a projection without room for its locks' => q{
		CREATE TABLE t (id int PRIMARY KEY);
		CREATE FUNCTION project(text, t, t) RETURNS jsonb LANGUAGE plpgsql
			AS 'BEGIN PERFORM FROM public.t LIMIT 1; RETURN NULL; END';
		SELECT FROM outbox.capture('t', projection => 'project'); INSERT INTO t SELECT generate_series(1, 900)},
	'new aggregate ids without an index' => q{
		CREATE TABLE t AS SELECT generate_series(1, 5000) id;
		SELECT FROM outbox.capture('t', 't', '{id}'); UPDATE t SET id = id + 1 WHERE id > 4100},
	'a dropped adopted table' => qq{
		$envelopes; SELECT FROM outbox.adopt('wolverine', 'wolverine', condition => 'true'); DROP TABLE wolverine},
	'a capture that is replaced' => qq{
		$captured; SELECT FROM outbox.capture('t', name => 'second', insert_event => 'second');
		SELECT FROM outbox.capture('t', insert_event => 'again'); INSERT INTO t DEFAULT VALUES;
		SELECT event_type FROM outbox.events ORDER BY position},
	'a row of a restore' => $restored_row,
	'an adopted row with an invalid subject' => $bad_subject,
	'a uuid key of EF Core' => $ef_core_with_uuid,
	'all of Wolverine' => "$envelopes; SELECT FROM outbox.adopt('wolverine', 'wolverine')",
	'all of MassTransit' => "$envelopes; SELECT FROM outbox.adopt('masstransit', 'masstransit')");

my @with_kit = (
	'the kit: one id for three events' => $reused_id,
	'the kit: lastval' => qq{
		$captured; GRANT ALL ON t, t_id_seq TO app; SET ROLE app;
		INSERT INTO t VALUES (-nextval('t_id_seq')); SELECT lastval() > 0},
	q{the kit: its owner's lastval} => qq{
		$captured; SELECT FROM setval('t_id_seq', 1000); INSERT INTO t DEFAULT VALUES; SELECT lastval() = 1001},
	'the kit: a dropped table' => "$captured; DROP TABLE t",
	'the kit: an adopted row with an invalid subject' => $bad_subject,
	'the kit: a uuid key of EF Core' => $ef_core_with_uuid,
	'the kit: a row of a restore' => $restored_row,
	'the kit: a renamed key' => "$captured; ALTER TABLE t RENAME id TO n; INSERT INTO t DEFAULT VALUES",
	'the kit: a warning on drift' => q{
		CREATE TABLE t (id int PRIMARY KEY); SELECT FROM outbox.capture('t', on_drift => 'warning')},
	'the kit: an id that can be null' => q{
		CREATE TABLE t (id int UNIQUE); SELECT FROM outbox.capture('t', aggregate_id => '{id}')},
	'the kit: a move without the step for events' => qq{
		SELECT FROM outbox.enqueue('a', 1, 'e', '{}'); $move;
		SELECT FROM outbox_kit.source_move_captures(); SELECT count(*) FROM outbox.events},
	'the kit: a move behind a newer event' => qq{
		SELECT FROM outbox.enqueue('a', 1, 'e', '{}'); $move;
		SELECT FROM outbox.enqueue('a', 1, 'newer', '{}'); SELECT FROM outbox_kit.source_move_events()});

# Takes pairs of a name and its statements.
sub compare
{
	my ($answer_to, @histories) = @_;

	foreach my $history (pairs @histories)
	{
		compare_answers('defaults', \@sides, $history->key => sub { $answer_to->(@_, $history->value) });
	}
	return;
}

add_kit($_) foreach @sides;
compare(\&answer_to, @with_extension);
compare(\&kit_answer_to, @with_kit);

end_sides();
done_testing();
