# The bridge reads a page whose last TLS record is larger than the room in libpq's buffer.
# Older minor versions of libpq leave the rest inside OpenSSL. LD_LIBRARY_PATH can name such a version.

use strict;
use warnings;

use IPC::Open2;
use OutboxKeys qw(certificate);
use OutboxSource;
use OutboxTest;
use Test::More;

my $checkout = $ENV{OUTBOX_CHECKOUT} // '..';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
my $server = certificate('IP:127.0.0.1');
my $proxy = open2(my $output, my $input, 'python3', "$checkout/test/tools/tls_proxy.py",
	$server->{cert}, $server->{key}, $node->host . '/.s.PGSQL.' . $node->port);
my $port = int(readline($output) // die 'the proxy has not started');

# The page almost fills two records, and the first ends in the middle of an event.
add_source($node);
source_sql($node, 'app',
	q{SELECT outbox.enqueue_text('order', '1', 'placed', repeat('x', 6000)) FROM generate_series(1, 5)});
$node->safe_psql('postgres',
	"SELECT outbox.bridge('host=127.0.0.1 port=$port dbname=shop user=sidecar sslmode=require gssencmode=disable')");
ok(wait_published($node, 'postgres', 5), 'the page arrives');

close($input);
waitpid($proxy, 0);
check_no_crash($node);
done_testing();
