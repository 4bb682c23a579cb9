# PostgreSQL drops the signal of a reload that reaches a worker just after its fork.
# Relays and subscriptions follow that reload all the same.

use strict;
use warnings;

use OutboxLife;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my ($old, $new) = map { OutboxNats->start } 1 .. 2;
my $node = new_cluster('main', nats => $old, extra => 'outbox.retry_max_delay = 200ms');
my $workers = q{FROM pg_stat_activity WHERE backend_type IN ('outbox relay', 'outbox consumer')};

$new->tool('create', 'OUTBOX', 'outbox.>');
$node->safe_psql($db, q{
	CREATE TABLE effects (m outbox.message);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.effects VALUES (m)';
	SELECT outbox.subscribe('OUTBOX', 'app', 'public.handle')});
ok(wait_for_query($node, $db, "SELECT count(*) = 2 $workers"), 'a relay and a subscription');

# The processes of the postmaster with that title which have no entry in pg_stat_activity yet.
sub starting
{
	my ($session, $title) = @_;
	my ($postmaster) = slurp_file($node->data_dir . '/postmaster.pid') =~ /^(\d+)/;
	my %known = map { $_ => 1 } split(/\n/, $session->query_safe('SELECT pid FROM pg_stat_activity'));

	return grep {
		my ($pid) = m{^/proc/(\d+)/};
		!$known{$pid} && (eval { slurp_file($_) } // '') =~ /^PPid:\s+$postmaster$/m && (eval { slurp_file("/proc/$pid/cmdline") } // '') =~ /\Q$title\E/
	} glob('/proc/[0-9]*/status');
}

# A worker sleeps for post_auth_delay before PostgreSQL makes it ignore SIGHUP.
my $session = $node->background_psql($db);
$session->query_safe($_) foreach 'ALTER SYSTEM SET post_auth_delay = ' . slack(3), 'SELECT pg_reload_conf()';
wait_until(30, sub { slurp_file($node->logfile) =~ /"post_auth_delay" changed/ }) or die 'no reload';
$session->query_safe("SELECT count(pg_terminate_backend(pid, 60000)) $workers");
wait_until(30, sub { starting($session, 'outbox relay') && starting($session, 'outbox consumer') }) or die 'no workers start';
$session->query_safe($_) foreach 'ALTER SYSTEM RESET post_auth_delay', "ALTER SYSTEM SET outbox.nats_url = '" . $new->url . "'", 'SELECT pg_reload_conf()';
$session->quit;

$new->tool('publish', 'outbox.other', '{}');
ok(wait_for_query($node, $db, 'SELECT count(*) > 0 FROM effects', timeout => 15), 'the subscription reads from the new server');
ok(wait_until(15, sub { (own_status($node, $db)->{server} // '') eq $new->url }), 'the relay publishes to the new server');
check_no_crash($node);
done_testing();
