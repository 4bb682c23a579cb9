# Neither a server that the handler cannot reach nor a restored backup counts against a message.

use strict;
use warnings;

use OutboxRivals qw(consumer_state);
use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', allows_streaming => 1, extra => 'outbox.workers = 0');

prepare_handler($node);
use_server($nats);

sql(q{
	CREATE TABLE outage (code text);
	CREATE FUNCTION write_elsewhere(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
	DECLARE
		code text := (TABLE outage);
	BEGIN
		IF code IS NOT NULL AND m.stream_sequence = 1 THEN
			RAISE USING ERRCODE = code;
		END IF;
		PERFORM handle(m);
	END $$});
foreach my $code (qw(08001 08006 57P03 58030 HV00N))
{
	begin_case('"retention": "limits"');
	sql("INSERT INTO outage VALUES ('$code');
		SELECT outbox.alter_subscription('S', 'd', handler => 'write_elsewhere', max_attempts => 1)");
	publish('s.a', 's.a');
	shows('failures >= 2 OR parked > 0', "the handler fails with $code");
	sql('DELETE FROM outage');
	shows('position = 2 AND waiting = 0', 'the outage ends');
	is(sql('SELECT array_agg(sequence ORDER BY n) FROM effects'), '{1,2}', "$code parks nothing, and keeps the order");
	end_case();
}

begin_case('"retention": "limits"');
$node->backup('base');
publish(map { "s.$_" } 1 .. 500);
wait_until(60, sub { consumer_state($nats, 'S')->{ack_floor}{stream_seq} == 500 }) or die 'not acknowledged';
$node->stop;
my $restored = PostgreSQL::Test::Cluster->new('restored');
$restored->init_from_backup($node, 'base');
$restored->start;
$restored->safe_psql('postgres', 'SELECT outbox.arm()');
prepare_publishing($restored, $nats);
ok(handled(500), 'a restored backup handles the later messages again');
cmp_ok(sql('SELECT count(DISTINCT xmin::text) FROM effects'), '<', 400, 'in batches');

check_no_crash($_) foreach $node, $restored;
done_testing();
