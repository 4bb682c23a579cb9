# Where the relay creates its stream: on three servers of a cluster, on one if
# there are only two, and not at a leaf node whose hub has the stream.

use strict;
use warnings;

use OutboxHealth;
use OutboxLife;
use OutboxStreams;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use Test::More;

my $db = 'postgres';
my @three = OutboxNats->start_cluster(3);
my @two = OutboxNats->start_cluster(2);
my $node = new_cluster('main', nats => $three[0], extra => $QUICK_RETRIES . q{outbox.stream_config = '{"max_age": 3600000000000}'});
my $subjects = 'info: has a number of subjects that grows with the aggregates';
create_health_waits($node, $db);

sub replicas
{
	my ($name, $count) = @_;

	return wait_for_query($node, $db, "SELECT replicas FROM outbox.stream_facts() WHERE stream = '$name' AND seen", expected => $count);
}

ok(replicas('OUTBOX', 3), 'three replicas on a cluster of three');
ok(wait_until(60, sub { (stream_config($three[0], 'OUTBOX')->{num_replicas} // 0) == 3 }), '... as the server says, too');
ok(findings($node, 'OUTBOX'), '... and lint() does not complain of them');
burst($node, $db, 'three', 10);
ok(wait_published($node, $db, 10), '... events are published');

use_stream($node, 'TWO', "outbox.nats_url = '" . $two[0]->url . "'");
give_up_stream($node, 'OUTBOX');
ok(replicas('TWO', 1), 'one replica on a cluster of two');
ok(findings($node, 'TWO', 'warning: has one replica on a cluster', $subjects), '... and lint() says so');
$_->kill9 foreach @three, @two;

# --- a leaf node with JetStream of its own
my $port = PostgreSQL::Test::Cluster::get_free_port();

sub start_in_domain
{
	my ($domain, $leafnodes) = @_;
	my $store = PostgreSQL::Test::Utils::tempdir($domain);

	return OutboxNats->start(name => $domain, jetstream => 0, config => "jetstream { store_dir: \"$store\", domain: $domain }\nleafnodes { $leafnodes }");
}

my $hub = start_in_domain('hub', "listen: 127.0.0.1:$port");
my $leaf = start_in_domain('leaf', "remotes: [ { url: \"nats-leaf://127.0.0.1:$port\" } ]");
make_stream($hub, 'HUB', subjects => [ 'hub.>', 'taken.>', 'ready' ]);
ok(wait_until(60, sub { ($leaf->try_tool('publish', 'ready', 'x'))[0] == 0 }), 'the leaf reaches the stream of the hub');
ask($hub, 'STREAM.PURGE.HUB');

use_stream($node, 'HUB', "outbox.nats_url = '" . $leaf->url . "'");
ok(findings($node, 'HUB', 'warning: takes events, but JetStream\'s API does not show it'), 'at the leaf, lint() reports a stream that is out of sight');
burst($node, $db, 'leaf', 10);
ok(wait_published($node, $db, 20), '... events are published');
is(stored($hub, 'HUB'), 10, '... the hub has them, and nothing else');
is(stream_config($leaf, 'HUB'), undef, '... and the leaf has no stream of that name');
healthy('events flow to the hub');

$hub->stop;
burst($node, $db, 'leaf', 10);
reason('critical', 'stream_trouble', 'stream "HUB" is in another domain or account, and does not answer now');
is(stream_config($leaf, 'HUB'), undef, 'no stream is created while the hub is away');
$hub->restart;
ok(wait_published($node, $db, 30), '... and events flow when it is back');
is(stored($hub, 'HUB'), 20, '... to the hub');

use_stream($node, 'TAKEN');
reason('critical', 'stream_trouble', 'could not create stream "TAKEN": its subjects overlap with those of stream "HUB"');
is(stream_config($leaf, 'TAKEN'), undef, 'no stream is created beside one of another name');

use_stream($node, 'LOCAL');
ok(findings($node, 'LOCAL', $subjects), 'a stream for other subjects is created, and a single leaf is no cluster');

check_no_crash($node);
done_testing();
