# No alarm for a stream that only reports another time of creation, or whose
# replicas are behind for a moment. A replicated stream that stays behind raises it.

use strict;
use warnings;

use IO::Select;
use IO::Socket::INET;
use OutboxLoss;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retry_max_delay = 200ms\nlog_statement = none");

sub connect_to
{
	my ($server, $subject) = @_;
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $server->port) or die "could not connect: $!";

	print {$socket} "CONNECT {\"verbose\":false}\r\nSUB $subject 1\r\nPING\r\n";
	next_line($socket, qr/^PONG/);
	return $socket;
}

sub next_line
{
	my ($socket, $pattern) = @_;

	local $SIG{ALRM} = sub { die "nothing like $pattern has come" };
	alarm(slack(30));
	while (my $line = readline($socket))
	{
		print {$socket} "PONG\r\n" if $line =~ /^PING/;
		my @found = $line =~ $pattern or next;
		alarm(0);
		return $found[0];
	}
	die 'the connection was closed';
}

sub created
{
	my $socket = connect_to($nats, '_A');

	print {$socket} "PUB \$JS.API.STREAM.INFO.OUTBOX _A 0\r\n\r\n";
	return next_line($socket, qr/"created":"([^"]+)"/);
}

watch_database($node, $db);
create_roles();
ok(wait_relay($node, $db), 'a relay');

# ---------------------------------------------------- another time of creation

# All messages are stored after the time that the server will report.
$nats->restart;
events(10);
marked($nats, 'OUTBOX');
my $created = created();
$nats->tool('update', 'OUTBOX', 'outbox.>,more.>');
# From here on, the relay lacks a permission that version 1.0.0 did not need.
$nats->write_config(config => 'no_auth_user: u', authorization => 'users: [ { user: u, password: p, permissions: { publish: { deny: "$JS.API.STREAM.MSG.GET.>" } } } ]');
$nats->restart;
SKIP:
{
	skip('only nats-server 2.9 and 2.10 are known to change the time of creation', 1) if $nats->minor_version > 10;
	isnt(created(), $created, 'after an update and a restart, the server reports another time of creation');
}
ok(has_looked($nats), 'the relay has looked');
is(losses(), '', 'that is no loss');
like($nats->log_content, qr/Publish Violation.*STREAM\.MSG\.GET\.OUTBOX/, 'the relay was not permitted to read a message');
is($nats->info('OUTBOX')->{messages}, 11, 'it publishes all the same');
ok(wait_for_query($node, $db, q{SELECT bool_and(verdict = 'ok') FROM outbox.health()}), 'and health() is ok') or diag(sql('SELECT * FROM outbox.health()'));

$nats->api('STREAM.PURGE.OUTBOX', '');
$nats->restart;
ok(has_looked($nats), 'the relay has looked at a purged stream');
is(losses(), '', 'whose sequence has not gone back');

# ------------------------------------------------------- replicas that lag

# No real cluster lags on demand, so the test answers for JetStream, on a server without it.
marked($nats, 'OUTBOX');
my $plain = OutboxNats->start(jetstream => 0);
my $api = connect_to($plain, '$JS.API.STREAM.INFO.OUTBOX');

# A look begins only after the previous one was judged.
sub answer
{
	my ($last, $leader) = @_;
	my $reply = next_line($api, qr/^MSG \S+ 1 (\S+)/);
	my $json = sprintf('{"config":{"name":"OUTBOX","subjects":["outbox.>"],"num_replicas":3},"state":{"last_seq":%d},"cluster":{"name":"c","replicas":[{"name":"n2"}]%s}}',
		$last, $leader ? ',"leader":"n1"' : '');

	printf {$api} "PUB %s %d\r\n%s\r\n", $reply, length($json), $json;
	# A new connection asks the same question to see that replies reach it. That is no look.
	answer($last, $leader) if $reply =~ /\.hello$/;
	return;
}

sql("ALTER SYSTEM SET outbox.nats_url = '" . $plain->url . "'");
$node->reload;
answer(3, 0);
answer(7, 1);
answer(12, 1);
is(losses(), '', 'a replica without a leader, and then a new leader, are behind: no alarm');

$node->reload;
my $looks = 0;
wait_until(30, sub {
	if (IO::Select->new($api)->can_read(0.2))
	{
		answer(7, 1);
		$looks++;
	}
	return losses() ne '';
});
alarmed('OUTBOX', 'acknowledged sequence 12, and then ended at sequence 7', 'a leader that stays behind raises it');
cmp_ok($looks, '>', 1, 'after more than one look');

check_no_crash($node);
done_testing();
