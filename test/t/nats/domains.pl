# PostgreSQL is at a leaf node without JetStream, and the stream is in the domain of the hub.
# What is reported without the domain, or with a wrong one, is true, and a reload corrects it.

use strict;
use warnings;

use OutboxReplay;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $port = PostgreSQL::Test::Cluster::get_free_port();
my $store = PostgreSQL::Test::Utils::tempdir('store');
my $hub = OutboxNats->start(jetstream => 0, config => qq(jetstream { store_dir: "$store", domain: hub }\nleafnodes { listen: 127.0.0.1:$port }));
my $leaf = OutboxNats->start(jetstream => 0, config => qq(leafnodes { remotes: [ { url: "nats-leaf://127.0.0.1:$port" } ] }));
my $elsewhere = OutboxNats->start;
my $node = new_cluster('main', nats => $leaf, extra => "outbox.retry_max_delay = 300ms\noutbox.connect_timeout = 10s");
use_node($node);
my $unseen = q{EXISTS (SELECT FROM outbox.lint() WHERE problem ~ 'API does not show it')};

sub comes_true
{
	my ($condition, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_for_query($node, 'postgres', "SELECT $condition", timeout => 15), $name) || diag(sql('SELECT * FROM outbox.health()'));
}

sub reports { my ($reason, $detail) = @_; return "EXISTS (SELECT FROM outbox.health() WHERE reason ~ '$reason' AND strpos(detail, '$detail') > 0)" }

sub look_at
{
	my ($domain, $prefix) = @_;

	sql("ALTER SYSTEM SET outbox.jetstream_domain = '$domain'; ALTER SYSTEM SET outbox.jetstream_api_prefix = '$prefix'; SELECT pg_reload_conf()");
	return;
}

comes_true(reports('stream_trouble', 'set outbox.jetstream_domain'), 'without a stream or a domain, health() names the setting');
look_at('hob', '');
comes_true(reports('stream_trouble', 'asked at $JS.hob.API, by outbox.jetstream_domain'), 'with a wrong domain, it says where the relay asked');

$hub->tool('create', 'OUTBOX', 'outbox.>');
look_at('', '');
sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
ok(wait_published($node, 'postgres', 1), 'without the domain, an event reaches the stream of the hub');
comes_true("$unseen AND (SELECT bool_and(verdict = 'ok') FROM outbox.health())", 'health() is ok, and lint() says what is missing');

sql(q{
	CREATE TABLE effects (event_id text);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.effects VALUES (m.event_id)';
	SELECT outbox.subscribe('OUTBOX', 'app', 'public.handle')});
comes_true(reports('subscription', 'set outbox.jetstream_domain'), 'a subscription cannot do without it, and says so');
look_at('hub', '');
comes_true("NOT $unseen AND (SELECT count(*) = 1 FROM effects)", 'after a reload with the domain, both find the stream');

my $batch = start_replay($node, 'postgres', "target_url => '" . $elsewhere->url . "'");
ok(wait_replay($node, 'postgres', $batch, 'done'), 'a replay to other servers does not take the domain along');
is($elsewhere->info('OUTBOX')->{messages}, 1, 'and its event is there');

look_at('', 'nowhere.API');
comes_true(reports('subscription', 'asked at nowhere.API, by outbox.jetstream_api_prefix'), 'a running subscription follows a new prefix');

check_no_crash($node);
done_testing();
