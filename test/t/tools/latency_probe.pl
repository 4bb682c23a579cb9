# bench/paced, the benchmarks' latency probe, finds the acknowledgements of its own
# events, also while a replay publishes into the same stream.

use strict;
use warnings;

use File::Copy qw(copy);
use FindBin;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $build = PostgreSQL::Test::Utils::tempdir();

copy("$FindBin::RealBin/../../../bench/$_", $build) or die "$_: $!" foreach qw(Makefile bench.h paced.c);
command_ok([ 'make', '-C', $build, 'build/paced' ], 'the probe is built');

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
my @probe = ("$build/build/paced", '-d', $node->connstr($db), '-s', $nats->url, '--rate', 200, '--count', 200);
my $figures = qr/^events=200 .* acked_p50_us=-?\d{1,8} /;

$node->safe_psql($db, q{SELECT count(outbox.enqueue('order', n::text, 'placed', '{}')) FROM generate_series(1, 20000) n});
ok(wait_published($node, $db), 'there are events to replay');
command_like(\@probe, $figures, 'alone');

$node->safe_psql($db, q{SELECT outbox.replay(target_stream => 'OUTBOX', aggregate_type => 'order', rate => 100)});
ok(wait_for_query($node, $db, q{SELECT state = 'running' AND done > 0 FROM outbox.replays}), 'a replay publishes');
command_like(\@probe, $figures, 'beside the replay');
is($node->safe_psql($db, 'SELECT state FROM outbox.replays'), 'running', 'which has not ended meanwhile');
check_no_crash($node);
done_testing();
