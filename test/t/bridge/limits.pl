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
	SELECT count(outbox.enqueue('order', i::text, 'ahead', '{}')) FROM generate_series(1, 5000) i;
	UPDATE outbox.source_event SET created_at = now() - interval '1 day'});
my $overdue = q{
	BEGIN;
	SELECT (outbox.source_trim(jsonb_populate_record(NULL::outbox.source_receipt, '{"top": 5000, "restored": 5000}'),
		'0', %s)->>'lag')::numeric > 7200;
	ROLLBACK};
is($node->safe_psql('shop', sprintf($overdue, 'NULL')), 'f', 'a new sweep is not late because of old events that had to stay');
is($node->safe_psql('shop', sprintf($overdue, q{jsonb_build_object('began', now() - interval '3 h', 'event', 0, 'full', true)})),
	't', 'one that has not caught up for hours is');

source_sql($node, 'owner', q{UPDATE outbox.source_event SET created_at = now() + interval '1 year'});
put($node, 1, 'behind');
bridge_to($node, 'postgres', $node, '0');
ok(wait_published($node, 'postgres', 5001), 'a page fits into outbox.max_open_aggregates');
ok(wait_for_query($node, 'shop', q{SELECT count(*) = 5000 AND bool_and(event_type = 'ahead') FROM outbox.source_event}),
	'events from a clock that was ahead keep no others on the source');

# Without its cursor, the sidecar skips the reserved positions.
$node->safe_psql('postgres', 'SELECT outbox.unbridge()');
put($node, 1, 'after the jump');
bridge_to($node, 'postgres', $node, '0');
ok(wait_published($node, 'postgres', 5002), 'the bridge goes on');
unlike(slurp_file($node->logfile), qr/too many outbox events/, 'skipped positions do not count against outbox.max_pending');

# A dump brings transaction ids that are yet to come. The trigger stands for a statement_timeout.
source_sql(
	$node, 'owner', q{
	BEGIN;
	LOCK outbox.source_version;
	SELECT count(outbox.enqueue('order', (i % 50)::text, 'restored', '{}')) FROM generate_series(1, 3000) i;
	UPDATE outbox.source_event SET xid = '4000000000' WHERE event_type = 'restored';
	UPDATE outbox.source_receipt SET id = id;
	CREATE FUNCTION small() RETURNS trigger LANGUAGE plpgsql
	AS $$ BEGIN ASSERT (SELECT count(*) FROM changed) <= 2000; RETURN NULL; END $$;
	CREATE TRIGGER small AFTER UPDATE ON outbox.source_event REFERENCING NEW TABLE AS changed EXECUTE FUNCTION small();
	COMMIT});
ok(wait_published($node, 'postgres', 8002), 'a restored source is taken up in small steps');

check_no_crash($node);
done_testing();
