# Neither the sidecar's limits nor events that must stay on the source hold up the bridge.

use strict;
use warnings;

use OutboxBridge;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.max_open_aggregates = 1000\noutbox.max_pending = 900\n");
add_source($node);

# The sidecar keeps only the latest trim_lag, so the test asks the source itself.
source_sql(
	$node, 'owner', q{
	SELECT count(outbox.enqueue('order', i::text, 'ahead', '{}')) FROM generate_series(1, 2000) i;
	UPDATE outbox.source_event SET created_at = now() - interval '1 day'});
my $overdue = q{
	SELECT overdue > '2 h' FROM outbox.source_offer(
		(SELECT format('%%1$s:%%1$s:', max(xid::text::bigint) + 1)::pg_snapshot FROM outbox.source_event), '0', %s)};
is($node->safe_psql('shop', sprintf($overdue, 'NULL')), 'f', 'a new sweep is not late because of old events that had to stay');
is($node->safe_psql('shop', sprintf($overdue, q{jsonb_build_object('began', now() - interval '3 h', 'event', 0, 'full', true)})),
	't', 'one that has not caught up for hours is');

source_sql($node, 'owner', q{UPDATE outbox.source_event SET created_at = now() + interval '1 year'});
put($node, 1, 'behind');
bridge_to($node, 'postgres', $node, '0');
ok(wait_published($node, 'postgres', 2001), 'a page fits into outbox.max_open_aggregates');
ok(wait_for_query($node, 'shop', q{SELECT count(*) = 2000 AND bool_and(event_type = 'ahead') FROM outbox.source_event}),
	'events from a clock that was ahead keep no others on the source');

# Without its cursor, the sidecar skips the reserved positions.
$node->safe_psql('postgres', 'SELECT outbox.unbridge()');
put($node, 1, 'after the jump');
bridge_to($node, 'postgres', $node, '0');
ok(wait_published($node, 'postgres', 2002), 'the bridge goes on');
unlike(slurp_file($node->logfile), qr/too many outbox events/, 'skipped positions do not count against outbox.max_pending');

check_no_crash($node);
done_testing();
