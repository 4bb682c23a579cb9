# The login for ClickHouse goes to that server alone, and no error repeats its password.

use strict;
use warnings;

use IO::Select;
use IO::Socket::INET;
use IPC::Run;
use OutboxTest;
use Test::More;

sub listener { return IO::Socket::INET->new(LocalAddr => '127.0.0.1', Listen => 20) // die "could not listen: $!" }

my ($server, $proxy) = (listener(), listener());
local @ENV{qw(http_proxy all_proxy ALL_PROXY)} = ('http://127.0.0.1:' . $proxy->sockport) x 3;
delete local @ENV{qw(no_proxy NO_PROXY)};

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retention = -1\njit = off");
my $requests_to_proxy = 0;

# Runs a command while both listeners refuse each request with this text. Returns what the command prints.
sub run_refused
{
	my ($text, @command) = @_;
	my $out = '';
	my @clients;
	my $run = IPC::Run::start(\@command, '<', \'', '>', \$out, '2>&1');

	wait_until(
		20,
		sub {
			foreach my $listener (IO::Select->new($server, $proxy)->can_read(0))
			{
				$requests_to_proxy++ if $listener == $proxy;
				push @clients, my $client = $listener->accept;
				sysread($client, my $request, 65536);
				printf {$client} "HTTP/1.1 403 No\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", length($text), $text;
			}
			$run->pump_nb;
			return !$run->pumpable;
		}) or $run->kill_kill;
	return $out;
}

sub psql { return ('psql', '-XAtq', '-d', $node->connstr('postgres'), map { ('-c', $_) } @_) }

$node->safe_psql('postgres', q{SELECT outbox.enqueue('order', '1', 'created', '{}')});
wait_published($node, 'postgres') or die 'not published';

foreach my $password ('hush', '*x', '***')
{
	my $url = "http://archive:$password\@127.0.0.1:" . $server->sockport . '/outbox_events';
	my $answer = "Wrong password [$password] [$password$password]";
	my $hidden = '*' x length($password);
	my %clients = (
		'the archive' => [ psql(q{SELECT * FROM outbox.purge(older_than => '0')}) ],
		'a replay' => [ psql(qq{SELECT * FROM outbox.replay(clickhouse => '$url', dry_run => true)}) ],
		'the command' => [ 'outbox-replay', '--from-clickhouse', $url, '--database', 'postgres' ]);

	$node->safe_psql('postgres', "ALTER SYSTEM SET outbox.archive_url = '$url'");
	$node->restart;
	like(run_refused($answer, @{ $clients{$_} }), qr/\QWrong password [$hidden] [$hidden$hidden]/,
		"$_ hides the password $password")
	  foreach sort keys %clients;
}
is($requests_to_proxy, 0, 'the proxy of the environment gets no request');

check_no_crash($node);
done_testing();
