# OutboxClickhouseMock.pm
#
# Stands in for a newer ClickHouse than that of the tests, whose user may only insert. The table "old" may replace
# rows, and "hasty" flushes no insert.

package OutboxClickhouseMock;

use strict;
use warnings;

use Exporter 'import';
use IO::Socket::INET;
use POSIX ();

our @EXPORT = qw(start_clickhouse_mock);

sub _answer
{
	my ($client) = @_;
	my $head = do { local $/ = "\r\n\r\n"; <$client> };
	read($client, my $request, ($head =~ /^Content-Length: (\d+)/m)[0]);
	my ($status, $body) = (500, 'Code: 497. DB::Exception: Not enough privileges.');

	($status, $body) = (200, '') if $request =~ /^INSERT/;
	($status, $body) = (200, "answer\t1\t\n") if $request =~ /system\.settings/;
	($status, $body) = (200, "answer\t\n") if $request =~ /any\(engine\)/;
	($status, $body) = (200, "answer\t" . ($request =~ /name = 'old'/ ? 0 : 1) . "\t0\n") if $request =~ /fsync_after/;
	($status, $body) = (200, "answer\t1\t1\n") if $request =~ /fsync_after/ && $request =~ /name = 'hasty'/;
	printf {$client} "HTTP/1.1 $status Status\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", length($body), $body;
	return close($client);
}

# Returns the process that the caller must kill, and the URL without a table.
sub start_clickhouse_mock
{
	my $listener = IO::Socket::INET->new(LocalAddr => '127.0.0.1', Listen => 5, Timeout => 120) or die "listen: $!";
	my $pid = fork() // die "fork: $!";

	if ($pid == 0)
	{
		while (my $client = $listener->accept) { _answer($client) }
		POSIX::_exit(0);
	}
	return ($pid, 'http://archive@127.0.0.1:' . $listener->sockport);
}

1;
