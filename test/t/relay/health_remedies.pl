# The remedy of health() fits what the relay has seen, and works when it is pasted.

use strict;
use warnings;

use OutboxHealth;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start(authorization => <<'CONF');
users: [ { user: outbox, password: secret, permissions: { publish: [ "outbox.>", "$JS.API.>" ], subscribe: [ "_INBOX_outbox.>" ] } } ]
CONF
my $node = new_cluster('main', extra => "outbox.stream_create = off\noutbox.retry_max_delay = 200ms");

sub set
{
	my ($name, $value) = @_;

	$node->safe_psql($db, "ALTER SYSTEM SET outbox.$name = '$value'; SELECT pg_reload_conf()");
	return;
}

create_health_waits($node, $db);
set(nats_url => 'nats://outbox:wrong@127.0.0.1:' . $nats->port);
reason('critical', 'not_connected', 'Authorization');
like(remedy('not_connected'), qr/outbox\.login_file.*"Login refused"\.$/, 'a wrong password');

set(nats_url => 'nats://outbox:secret@127.0.0.1:' . $nats->port);
reason('critical', 'not_connected', 'no permission to subscribe');
like(remedy('not_connected'), qr/outbox\.inbox_prefix.*"Replies not permitted"\.$/, 'replies that are not permitted');

$node->safe_psql($db, <<'SQL');
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS '';
SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle');
SQL
reason('critical', 'subscription_stopped', 'not connected.*: ');
like(remedy('subscription_stopped'), qr/outbox\.inbox_prefix/, 'the same for a subscription')
  or diag($node->safe_psql($db, 'SELECT last_error FROM outbox.subscriptions'));
$node->safe_psql($db, q{SELECT outbox.unsubscribe('OUTBOX', 'd')});

set(inbox_prefix => '_INBOX_outbox');
reason('critical', 'stream_trouble', 'does not exist');
like(remedy('stream_trouble'), qr/outbox\.stream_create.*"Stream not found"\.$/, 'a stream that does not exist');

# The shell prints the word that the program nats would get.
my $stream = q{A$B;'C};
my ($command) = $node->safe_psql($db, "SELECT outbox.named_stream_remedy(\$s\$$stream\$s\$, 'stream unavailable', 'Timeout')") =~ /(nats stream info \S+)/;
is((run_command([ 'sh', '-c', "nats() { printf %s \"\$3\"; }; $command" ]))[0], $stream, 'a command for the shell quotes the name of the stream');

# A monitor may keep its transaction open.
set(lag_warning => '1s');
my ($monitor, $producer) = map { $node->background_psql($db) } 1 .. 2;
my $open = q{SELECT count(*) FROM outbox.health() WHERE reason = 'transaction_open'};
$monitor->query_safe('BEGIN; SELECT count(*) FROM pg_stat_activity');
$producer->query_safe(q{BEGIN; SELECT outbox.enqueue('order', '1', 'e', '{}')});
reason('warning', 'transaction_open', 'uncommitted events');
is($monitor->query_safe($open), 1, 'health() sees the sessions as they are now');
$_->quit foreach $monitor, $producer;

check_no_crash($node);
done_testing();
