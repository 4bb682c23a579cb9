# Relays keep their workers when parallel queries take all the others.

use strict;
use warnings;

use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
my $relays = q{SELECT string_agg(pid::text, ' ' ORDER BY pid) FROM outbox.status()};
my $forced = $node->pg_version < 16 ? 'force_parallel_mode' : 'debug_parallel_query';

$node->safe_psql('postgres', 'CREATE DATABASE other');
$node->safe_psql('other', 'CREATE EXTENSION outbox');
wait_relay($node, $_) or die 'no relay' foreach qw(postgres other);
my $before = $node->safe_psql('postgres', $relays);

# Each session repeats its query until that gets a worker, in which it then sleeps.
$node->safe_psql('postgres', q{
	CREATE FUNCTION sleep_in_worker(leader integer) RETURNS void LANGUAGE plpgsql PARALLEL SAFE AS $$
	BEGIN
		PERFORM pg_sleep(CASE WHEN pg_backend_pid() = leader THEN 0.1 ELSE 3600 END);
	END $$});
my @sessions = map { $node->background_psql('postgres') } 1 .. 5;
foreach my $session (@sessions)
{
	my $pid = $session->query_safe("SET $forced = on; SELECT pg_backend_pid()");

	$session->query_until(qr/begins/, "\\echo begins\nSELECT sleep_in_worker($pid) \\watch 0.1\n");
}
ok(wait_for_query($node, 'postgres', q{SELECT count(*) >= 4 FROM pg_stat_activity WHERE backend_type = 'parallel worker'}),
	'parallel queries take the four free workers');
ok(never_within(7, sub { $node->safe_psql('postgres', $relays) ne $before }), 'the idle relays stay');
foreach my $db (qw(postgres other))
{
	$node->safe_psql($db, q{SELECT outbox.enqueue_text('order', '1', 'placed', 'x')});
	ok(wait_published($node, $db, 1, timeout => 5), "$db publishes");
}
$_->{run}->kill_kill foreach @sessions;

check_no_crash($node);
done_testing();
