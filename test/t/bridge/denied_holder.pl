# A sidecar that NATS does not permit to publish offers its lease. Three sources share the wait of 30 seconds.

use strict;
use warnings;

use OutboxHealth;
use OutboxSource;
use OutboxTest;
use Test::More;

sub users
{
	return "users: [ { user: admin, password: p }, { user: limited, password: p, permissions: { $_[0] } } ]";
}

my $nats = OutboxNats->start(user => 'admin', password => 'p',
	authorization => users('publish: { allow: "outbox.permitted.>" }'));
$nats->tool('create', 'OUTBOX', 'outbox.>');
my $url = 'nats://limited:p@127.0.0.1:' . $nats->port;
my $limited = new_cluster('limited', extra => "outbox.nats_url = '$url'\nmax_worker_processes = 24");
my $sound = new_cluster('sound', nats => $nats);
my $DENIED = q{SELECT count(*) FROM outbox.health() WHERE reason = 'sidecar_denied'};

sub put { return source_sql($sound, 'owner', "SELECT outbox.enqueue('$_[1]', '1', 'placed', '{}')", $_[0]) }
sub has_state { return wait_for_query($_[0], $_[1], 'SELECT state FROM outbox.bridge_status', expected => $_[2]) }

sub bridge
{
	my ($node, $db, $source) = @_;

	return $node->safe_psql($db, sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($sound, 'owner', $source)));
}

add_source($sound, kit => 0);
foreach my $db (qw(partly alone paired))
{
	$sound->safe_psql('postgres', "CREATE DATABASE $db OWNER owner");
	run_kit($sound, $db);
	$limited->safe_psql('postgres', "CREATE DATABASE $db");
	$limited->safe_psql($db, 'CREATE EXTENSION outbox');
	bridge($limited, $db, $db);
	put($db, 'order');
}
wait_for_query($limited, 'paired', 'SELECT sum(count) > 0 FROM outbox.error_counts()') or die 'not denied';
bridge($sound, 'postgres', 'paired');

my $has_published = wait_until(
	90,
	sub {
		put('partly', 'permitted');
		return $sound->safe_psql('postgres', 'SELECT (SELECT count(published_at) FROM outbox.events) FROM pg_sleep(1)');
	});
ok($has_published, 'a sound spare takes over and publishes');
is($limited->safe_psql('partly', $DENIED), 0, 'a sidecar that may publish some events makes no offer');
ok(has_state($limited, 'paired', 'waiting'), 'the denied one is a spare now');
is($limited->safe_psql('paired', $DENIED), 1, 'and still reports the denial');

create_health_waits($limited, 'alone');
reason('critical', 'sidecar_denied', 'denied');
$nats->stop;
$nats->write_config(authorization => users(''));
$nats->restart;
ok(wait_published($limited, 'alone', 1), 'a sidecar without a spare publishes once it is permitted');
healthy('with the permission');

check_no_crash($_) foreach $limited, $sound;
done_testing();
