# A running PL/pgSQL handler goes on after a migration has widened a column that it reads.

use strict;
use warnings;

use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', extra => 'outbox.workers = 0');
my $widen = 'ALTER TABLE counter ALTER total TYPE bigint';
my $retry = q{SELECT outbox.retry_parked('S', 'd')};

# The statement that reads the field must not name the table, or PostgreSQL would replan it by itself.
my $by_field = 'SELECT * INTO old FROM counter; ASSERT old.total > 0; UPDATE counter SET total = total + 1';

# The handler counts one message, after which the next one would overflow the column.
sub begin_counting
{
	my ($policy, $type, $statements) = @_;

	$nats->tool('create', 'S', 's.>');
	sql("DROP TABLE IF EXISTS counter;
		CREATE TABLE counter AS SELECT 2147483646 AS total;
		CREATE OR REPLACE FUNCTION count_message(m outbox.message) RETURNS void LANGUAGE plpgsql
		AS 'DECLARE old $type; BEGIN $statements; PERFORM handle(m); END';
		SELECT outbox.subscribe('S', 'd', 'count_message', max_attempts => 1),
		       outbox.alter_subscription('S', 'd', poison_policy => '$policy')");
	publish('s.a');
	return handled(1) || die 'the first message is not handled';
}

sub has_counted_all
{
	my ($name) = @_;
	my $query = q{SELECT array_agg(sequence ORDER BY n), (TABLE counter), (SELECT count(*) FROM outbox.parked_messages)
		FROM effects};

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_for_query($node, 'postgres', $query, expected => '{1,2,3}|2147483649|0', timeout => 10), $name);
}

prepare_handler($node);
use_server($nats);

foreach my $case ([ skip => 'counter%ROWTYPE' ], [ park => 'record' ], [ block => 'counter' ])
{
	my ($policy, $type) = @$case;

	begin_counting($policy, $type, $by_field);
	sql($widen);
	publish('s.a', 's.a');
	has_counted_all("$policy: messages after the migration are handled at their first attempt");
	end_case();

	begin_counting($policy, $type, $by_field);
	publish('s.a', 's.a');
	shows($policy eq 'block' ? 'failures > 0' : 'parked = 2', "$policy: the column overflows");
	sql("$widen; $retry");
	has_counted_all("$policy: the migration and one retry_parked() handle the failed messages");
	end_case();
}

begin_counting('skip', 'record', 'IF m.stream_sequence = 2 THEN RAISE datatype_mismatch; END IF');
publish('s.a', 's.a');
shows('(position, applied, failures, parked) = (3, 2, 1, 1)', 'a mismatch that lasts is one failed attempt');
end_case();

begin_counting('park', 'counter.total%TYPE', 'UPDATE counter SET total = total + 1 RETURNING total INTO old');
sql($widen);
publish('s.a', 's.a');
shows('parked = 2', 'a variable keeps the type with which it was declared');
sql("SELECT outbox.pause_subscription('S', 'd'); SELECT outbox.resume_subscription('S', 'd'); $retry");
has_counted_all('until the subscription is paused and resumed');

check_no_crash($node);
done_testing();
