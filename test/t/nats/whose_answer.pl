# Only the configured stream can refuse an event.

use strict;
use warnings;

use OutboxErrors;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>');
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.stream_create = off
outbox.retry_base_delay = 20ms
outbox.retry_max_delay = 100ms
outbox.max_attempts = 2
CONF
my $db = 'postgres';
ok(wait_relay($node, $db), 'a relay');

my %answers = (
	subscriber => [ '{"error":{"message":"x"}}', qr/no stream/ ],
	nameless => [ '{"error":{"code":400,"err_code":10054,"description":"too large"}}', qr/no stream.*too large/ ],
	other => [ refusal(400, 10054, 'too large') =~ s/OUTBOX/OTHER/r, qr/another stream, "OTHER".*10054/ ],
	codeless => [ '{"error":{},"stream":"OUTBOX","seq":0}', qr/without a code/ ],
	unstored => [ '{"stream":"OUTBOX","seq":0,"duplicate":true}', qr/sequence 0/ ]);
foreach my $name (sort keys %answers)
{
	my ($answer, $error) = @{ $answers{$name} };
	my $responder = respond($nats, "core.$name", $answer);

	enqueue($node, $db, $name, 'e1', subject => "'core.$name'");
	enqueue($node, $db, $name, 'e2');
	wait_until(30, sub { arrivals($responder) > 3 || states($node, $db, $name) =~ /e2=published/ });
	like(states($node, $db, $name), qr/^e1=(?:pending|processing) e2=pending$/, "$name: the aggregate waits");
	like(event_row($node, $db, $name, 'e1'), qr/^\w+\|0\|.*$error/, "$name: no attempt is used, and the event shows the answer");
	stop_responding($responder);
}
$nats->tool('update', 'OUTBOX', 'outbox.>,core.>');
ok(wait_published($node, $db, undef), 'the stream takes the subjects');
is_deeply([ stream_differences($nats, 'OUTBOX', $node, $db) ], [], 'and all events are stored');

check_no_crash($node);
done_testing();
