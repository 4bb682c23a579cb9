# A subscription that cannot find out where to begin says why, and loses nothing.
use strict;
use warnings;

use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', extra => 'outbox.workers = 0');
my $resume = q{SELECT outbox.resume_subscription('S', 'd')};

# Leaves a paused subscription without its consumer. It has handled two of three messages.
sub lose_consumer
{
	begin_case('"max_consumers": 1');
	publish('s.a', 's.b');
	shows('position = 2', 'two messages are handled');
	pause();
	$nats->api('CONSUMER.DELETE.S.d', '');
	publish('s.c');
	return;
}

prepare_handler($node);
use_server($nats);

lose_consumer();
$nats->api('CONSUMER.DURABLE.CREATE.S.other',
	'{"stream_name": "S", "config": {"durable_name": "other", "ack_policy": "explicit"}}');
sql($resume);
shows(q{last_error LIKE '%could not create consumer "d": maximum consumers limit reached (10026)%'},
	'the error quotes the refusal of NATS');
$nats->api('CONSUMER.DELETE.S.other', '');
ok(handled(3), 'it continues when the stream has room');
end_case();

foreach my $time (qw(-1 9223372036854775807))
{
	lose_consumer();
	sql("UPDATE outbox.subscription_position SET mark_stored_ns = $time; $resume");
	shows(q{position = 2 AND last_error LIKE '%invalid time%rewind_subscription()%'}, "the time $time is refused");
	pause();
	sql(q{TRUNCATE effects; SELECT outbox.rewind_subscription('S', 'd')});
	sql($resume);
	ok(handled(3), 'a rewind handles all messages');
	shows('position = 3', 'and records a new position');
	is(sql("SELECT mark_stored_ns <> $time FROM outbox.subscription_position"), 't', 'with a new time');
	end_case();
}

check_no_crash($node);
done_testing();
