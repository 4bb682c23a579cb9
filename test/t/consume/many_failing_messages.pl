# More messages wait for a retry than a worker holds in memory. Other aggregates go on,
# and the waiting messages keep their order, attempts and delays.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
jit = off
max_worker_processes = 16
outbox.retry_base_delay = 1h
outbox.retry_max_delay = 1h
CONF
use_node($node, $db);

sub shows
{
	my ($query, $expected, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_for_query($node, $db, $query, expected => $expected, timeout => 30), $name) || diag(sql($query));
}

# A subscription that finds no stream would try again in an hour.
wait_until(60, sub { $nats->info('OUTBOX') }) or die 'the relay creates no stream';

# Each subscription holds at most 64 messages in memory.
sql('CREATE TABLE effects (n serial, durable text, aggregate text, event text, sequence bigint, attempt integer)');
foreach my $durable (qw(block park skip unordered))
{
	my $option = $durable eq 'unordered' ? 'ordered => false' : "poison_policy => '$durable'";

	sql(qq{
		CREATE FUNCTION handle_$durable(m outbox.message) RETURNS void LANGUAGE plpgsql AS \$\$
		BEGIN
			IF m.event_type = 'bad' OR m.event_type = 'shaky' AND m.attempt < 3 THEN
				RAISE 'refused';
			END IF;
			INSERT INTO effects VALUES (DEFAULT, '$durable', m.aggregate_id, m.event_type, m.stream_sequence, m.attempt);
		END \$\$;
		BEGIN;
		SELECT outbox.subscribe('OUTBOX', '$durable', 'public.handle_$durable', max_attempts => 3, batch_size => 10);
		SELECT outbox.alter_subscription('OUTBOX', '$durable', $option);
		COMMIT});
}

sql(q{SELECT outbox.enqueue('order', 'a', 'bad', '{}')});
shows('SELECT sum(failures), sum(held) FROM outbox.subscriptions', '4|4', 'a single failed message waits in memory');
sql(q{SELECT count(outbox.enqueue('order', 'a', 'later', '{}')) FROM generate_series(1, 70)});
shows('SELECT bool_and(applied + waiting = 71 AND pending = 0) FROM outbox.subscriptions', 't', 'its successors do not stop the fetching');

sql(q{SELECT count(outbox.enqueue('order', i::text, 'shaky', '{}')) FROM generate_series(1, 100) i});
sql(q{SELECT count(outbox.enqueue('order', i::text, 'next', '{}')) FROM generate_series(1, 100, 5) i});
shows('SELECT bool_and(applied + waiting = 191 AND pending = 0) FROM outbox.subscriptions', 't', 'nor do failures of many aggregates');
sql(q{SELECT outbox.enqueue('order', 'b', 'good', '{}')});
shows(q{SELECT count(*) FROM effects WHERE event = 'good'}, 4, 'a message behind them is handled');
shows('SELECT durable, failures, parked, waiting, last_error FROM outbox.subscriptions ORDER BY 1',
	"block|101|0|191|refused\npark|101|0|191|refused\nskip|101|0|191|refused\nunordered|101|0|101|refused",
	'... while each has had one attempt, and none is parked');

# New workers do not wait longer than the new limit.
sql(q{ALTER SYSTEM SET outbox.retry_max_delay = '10ms'});
$node->restart;
shows('SELECT durable, waiting FROM outbox.subscriptions WHERE pending = 0 ORDER BY 1', "block|71\npark|0\nskip|0\nunordered|0", 'the retries end');
is(sql(q{SELECT durable, count(*), sum(attempts) FROM outbox.parked_messages GROUP BY 1 ORDER BY 1}),
	"park|71|3\nskip|1|3\nunordered|1|3", 'the policy decides about the message that fails for good');
is(sql(q{SELECT event, count(*), min(attempt), max(attempt) FROM effects WHERE event IN ('shaky', 'later') GROUP BY 1 ORDER BY 1}),
	"later|140|1|1\nshaky|400|3|3", 'the others are handled once');
is( sql(q{
		SELECT string_agg(DISTINCT durable, ' ')
		FROM (SELECT durable, sequence < lag(sequence) OVER (PARTITION BY durable, aggregate ORDER BY n) AS overtaken FROM effects) e WHERE overtaken}),
	'unordered', '... and in order, where that is wanted');
is(sql(q{SELECT DISTINCT (message).attempt FROM outbox.parked_message WHERE attempts > 0 AND NOT waits}), 3, 'a parked message keeps the number of its last attempt');

# A handler that fails on everything must not copy the stream into the database.
sql(q{SELECT outbox.pause_subscription(stream, durable) FROM outbox.subscriptions WHERE durable <> 'skip'});
sql(q{ALTER SYSTEM RESET outbox.retry_max_delay});
$node->restart;
sql(q{SELECT count(outbox.enqueue('order', 'broken' || i, 'bad', '{}')) FROM generate_series(1, 1300) i});
my $stored = q{(SELECT count(*) FROM outbox.parked_message WHERE waits AND (message).aggregate_id LIKE 'broken%')};
shows("SELECT $stored >= 1000 AND (held > 32 OR pending = 0) AND lag > '2 s' FROM outbox.subscriptions WHERE durable = 'skip'", 't',
	'a thousand failed messages move to the table');
cmp_ok(sql("SELECT $stored"), '<=', 1000 + 64, '... and the others stay in the stream');

check_no_crash($node);
done_testing();
