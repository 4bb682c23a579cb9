# A subscription stays within the limits of count and bytes that the server, the stream and
# the durable consumer have.
use strict;
use warnings;

use OutboxRivals qw(consumer_state);
use OutboxSubscribe;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');

sub in_order
{
	my ($name) = @_;

	return is(sql(q{SELECT count(*) FROM (SELECT sequence < lag(sequence) OVER (ORDER BY n) FROM effects) o(back) WHERE back}), 0, "$name: in order");
}

sub interrupt
{
	sql(q{SELECT outbox.pause_subscription('S', 'd')});
	shows('pid IS NULL', 'paused');
	return sql(q{UPDATE gate SET open_up_to = NULL; SELECT outbox.resume_subscription('S', 'd')});
}

prepare_handler($node);
foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || ())
{
	my $store = PostgreSQL::Test::Utils::tempdir('store');
	my $nats = OutboxNats->start(program => $program, jetstream => 0, config => <<"CONF");
max_pending: 1500000
jetstream { store_dir: "$store", limits { max_request_batch: 7, max_ack_pending: 20 } }
CONF

	use_server($nats);
	foreach my $retention (qw(limits interest workqueue))
	{
		begin_case(qq{"retention": "$retention", "max_consumers": 1});
		sql('UPDATE gate SET open_up_to = 10');
		publish(('s.a') x 100);
		shows('position = 10 AND held >= 10', "$retention: it asks for less than its batch_size would");
		interrupt();
		ok(handled(100), "$retention: all are handled, also those that were open at a pause");
		in_order($retention);
		shows('missed = 0 AND doubts = 0', "$retention: none is called missed");
		end_case();
	}

	# Seven of these messages are more than the server keeps for a connection.
	begin_case('"retention": "interest"');
	sql('UPDATE gate SET open_up_to = 2');
	publish_messages(map { [ 's.a', '', 'x' x ($_ % 3 ? 300_000 : 1_000_000) ] } 1 .. 24);
	shows('position = 2 AND held >= 10', 'large messages arrive');
	interrupt();
	ok(handled(24), 'large messages are handled');
	in_order('large messages');
	unlike($nats->log_content, qr/Slow Consumer/, 'the server never had too much to send');
	end_case();

	# A request has room for several of the first messages and for none of the last ones; some take its last byte.
	$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"]}');
	$nats->api('CONSUMER.DURABLE.CREATE.S.d', q({"stream_name": "S", "config": {"durable_name": "d", "ack_policy": "explicit",
		"ack_wait": 30000000000, "max_batch": 3, "max_expires": 20000000000, "max_bytes": 200}}));
	publish_messages(map { [ 's.a', $_ % 2 ? "A: b\r\n" : '', 'x' x $_ ] } 1 .. 220);
	subscribe();
	sql(q{SELECT outbox.take_over_consumer('S', 'd')});
	ok(handled(220), 'a durable consumer with limits of its own');
	is(consumer_state($nats, 'S')->{config}{max_bytes}, 200, 'which it keeps');
	in_order('its messages');
	end_case();
	$nats->stop;
}

check_no_crash($node);
done_testing();
