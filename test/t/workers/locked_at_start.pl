# The first worker of a database meets a lock, as when a prepared transaction outlasts
# a restart. health() names the lock, and the work begins when it is released.

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
use_node($node, $db);

sub restart_locked
{
	sql(q{BEGIN; ALTER SEQUENCE outbox.position OWNER TO CURRENT_USER; PREPARE TRANSACTION 'p'});
	$node->stop;
	my $mark = log_mark($node);
	$node->start;
	wait_until(30, sub { log_lines($node, $mark, qr/due to lock timeout/) }) or die 'no worker meets the lock';
	return;
}

$nats->tool('create', 'IN', 'in.>');
sql(q{
	CREATE TABLE effects (subject text);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.effects VALUES (m.subject)';
	SELECT outbox.subscribe('IN', 'app', 'public.handle')});

restart_locked();
ok( wait_for_query($node, $db,
		q{SELECT bool_or(reason = 'relay_waits_for_lock' AND detail ~ 'outbox.*position.* held by a prepared transaction') FROM outbox.health()},
		timeout => 5),
	'health() names the lock');
sql(q{COMMIT PREPARED 'p'});
ok(wait_relay($node, $db), 'the relay starts afterwards');

# Without relays, nothing else looks for the subscriptions.
$node->append_conf('postgresql.conf', "outbox.workers = 0\n");
restart_locked();
sql(q{COMMIT PREPARED 'p'});
$nats->tool('publish', 'in.1', '{}');
ok(wait_for_query($node, $db, 'SELECT count(*) = 1 FROM effects', timeout => 10), 'a subscription starts afterwards, even without relays');

check_no_crash($node);
done_testing();
