# A reader that meets an error, a dropped index or a dropped constraint says so, and works again once the cause is gone.
# Missing positions do not hold it up.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', nats => OutboxNats->start, extra => 'outbox.workers = 0');
use_node($node);

# What the statements print in one session, with the SQLSTATE of each error in its place.
sub outcomes
{
	my @statements = @_;
	my (undef, $out) = $node->psql('postgres', join('', map { "$_;\n\\if :ERROR\n\\echo :SQLSTATE\n\\endif\n" } @statements), on_error_stop => 0);

	return $out =~ s/\n/ /gr;
}

my $claim = 'SELECT count(*) FROM outbox.claim()';
sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});

sql(q{BEGIN; LOCK outbox.watermark; PREPARE TRANSACTION 'holder'}) if sql($claim) == 1;
is(outcomes(q{SET lock_timeout = '100 ms'}, $claim, q{ROLLBACK PREPARED 'holder'}, 'RESET lock_timeout', $claim), '55P03 1',
	'an outside relay whose first claim has failed claims again');

my $definition = sql(q{SELECT pg_get_indexdef('outbox.ledger_0_bucket'::regclass)});
my $read = 'SELECT publish_state FROM outbox.events';
is(outcomes('DROP INDEX outbox.ledger_0_bucket', $read, $definition, $read), '55000 pending', 'a reader names a dropped index as the cause, until it is back');

sql('ALTER TABLE outbox.log ALTER payload DROP NOT NULL; UPDATE outbox.log SET payload = NULL');
$node->append_conf('postgresql.conf', 'outbox.workers = 1');
$node->reload;
ok(wait_for_query($node, 'postgres', $read, expected => 'failed', timeout => 10), 'an event with a null where none may be becomes a dead letter');

# Between the two events lie hundreds of millions of empty spans.
sql(q{SELECT outbox.enqueue('order', 'far', 'placed', '{}'); SELECT setval('outbox.position', 3e13::bigint)});
sql(q{SELECT outbox.enqueue('order', 'other', 'placed', '{}'), outbox.enqueue('order', 'far', 'shipped', '{}')});
wait_published($node, 'postgres', 3) or die;
sql(q{SELECT outbox.replay(aggregate_type => 'order', aggregate_id => 'far', target_stream => 'AGAIN', target_prefix => 'again')});
ok(wait_for_query($node, 'postgres', 'SELECT state, done FROM outbox.replay_job', expected => 'done|2', timeout => 10),
	'the events of an aggregate are found on both sides of a wide gap of positions');

check_no_crash($node);
done_testing();
