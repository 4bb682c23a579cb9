# A relay that cannot get a lock exits. health() says so for as long as
# the lock is held, and the work goes on afterwards as if nothing had happened.

use strict;
use warnings;

use OutboxHealth;
use OutboxLife;
use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.lease_ttl = 3s\n");
use_node($node, $db);
my $holder = $node->background_psql($db);
my $holder_pid = $holder->query_safe('SELECT pg_backend_pid()');
my $enqueue = q{SELECT outbox.enqueue_text('order', '1', 'placed', 'x')};

sub none_left
{
	my ($type, $name) = @_;

	return wait_for_query($node, $db, "SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'outbox $type' AND datname = '" . ($name // $db) . "'",
		timeout => 3);
}

# Retention can come to wait for the same locks at any time.
sub relay_reasons { return reasons() =~ s/, warning worker_waits_for_lock//r }

create_health_waits($node, $db);
sql('CREATE DATABASE other');
$node->safe_psql('other', 'CREATE EXTENSION outbox');
healthy('at the start');

# --- a relay that can read and send, but not record
$holder->query_safe('BEGIN; LOCK outbox.ledger IN EXCLUSIVE MODE');
sql($enqueue);
ok(none_left('relay'), 'a relay that cannot record exits');
reason('critical', 'relay_waits_for_lock', "lock on outbox.ledger.* held by process $holder_pid");
ok(never_within(2, sub { relay_reasons() ne 'critical relay_waits_for_lock' }),
	'health() keeps saying that, and nothing else');
$node->safe_psql('other', $enqueue);
ok(wait_published($node, 'other', 1), 'the other database publishes');
$holder->query_safe('LOCK outbox.delivery, outbox.routing');
is(relay_reasons(), 'critical relay_waits_for_lock, critical tables_locked',
	'health() says it even if it cannot read the tables itself');
$holder->query_safe('COMMIT');
ok(wait_published($node, $db, 1), 'the event is published afterwards');
healthy('relay');

# --- A payload that is locked is not one that cannot be read, which the second attempt would make a dead letter.
my $toast = sql(q{SELECT reltoastrelid::regclass FROM pg_class WHERE oid = 'outbox.log_0'::regclass});
alter_system($node, 'outbox.workers = 0');
none_left('relay') or die 'the relay stays';
sql(q{SELECT outbox.enqueue_text('order', '3', 'placed', string_agg(md5(i::text), '')) FROM generate_series(1, 1000) i});
foreach my $round (1, 2)
{
	$holder->query_safe("BEGIN; REINDEX TABLE $toast");
	alter_system($node, 'outbox.workers = 1');
	wait_for_query($node, $db, q{SELECT bool_or(reason = 'relay_waits_for_lock') AND (SELECT pid IS NULL FROM outbox.status() WHERE database = 'postgres') FROM outbox.health()})
	  or die 'no relay exits';
	alter_system($node, 'outbox.workers = 0');
	none_left('relay', 'other') or die 'the relay stays';
	$holder->query_safe('COMMIT');
	wait_for_query($node, $db, q{SELECT NOT bool_or(reason = 'relay_waits_for_lock') FROM outbox.health()}) or die 'the lock is still reported';
}
alter_system($node, 'outbox.workers = 1');
ok(wait_published($node, $db, 2), 'an event whose payload was locked twice is published');

$holder->quit;
check_no_crash($node);
done_testing();
