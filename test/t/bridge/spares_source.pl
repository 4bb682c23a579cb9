# A sidecar in trouble does not trouble its source.

use strict;
use warnings;

use OutboxBridge;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', nats => OutboxNats->start, extra => "listen_addresses = '127.0.0.1'\n");
add_source($node);

# PostgreSQL shows this setting only on a TCP connection.
my $request = q{jsonb_build_object('protocol', 2, 'rows', 1, 'bytes', 1, 'keep', 1, 'position', 0,
	'sidecar', gen_random_uuid(), 'claim', 2, 'name', 'test')};
my $timeout = $node->safe_psql(
	'shop', "BEGIN; SELECT FROM outbox.source_read($request); SHOW tcp_user_timeout; ROLLBACK",
	connstr => 'host=127.0.0.1 dbname=shop user=sidecar port=' . $node->port);
cmp_ok($timeout, '>', 0, 'the source ends a read whose page nobody receives');

bridge_to($node, 'postgres', $node);
put($node, 1, 'first');
ok(wait_logged($node, 'postgres', 'first'), 'the bridge works');

my $offset = -s $node->logfile;
source_sql($node, 'owner', 'UPDATE outbox.source_version SET protocol = 0');
ok(wait_until(60, sub { (() = slurp_file($node->logfile, $offset) =~ /ERROR: .*different protocols/g) >= 8 }), 'a damaged kit refuses each attempt');
unlike(slurp_file($node->logfile, $offset), qr/connection to client lost|reset by peer|Broken pipe/, 'and the sidecar hangs up in good order');
run_kit($node);
ok(wait_bridge($node, 'postgres', q{state = 'active'}), 'running the kit again mends it, as the error advises');

check_no_crash($node);
done_testing();
