# No alert fires on a healthy deployment of the manual. The real exporter reads each one, and promtool evaluates
# the rules over half an hour of those values.

use strict;
use warnings;

use HTTP::Tiny;
use IPC::Run;
use JSON::PP;
use OutboxCluster;
use OutboxNode;
use OutboxSource;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

foreach my $program ('promtool', 'prometheus-postgres-exporter')
{
	plan skip_all => "$program is not installed" unless grep { -x "$_/$program" } split(/:/, $ENV{PATH});
}

my $monitoring = checkout() . '/monitoring';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, allows_streaming => 1, extra => <<'CONF');
max_worker_processes = 16
max_connections = 30
outbox.lease_ttl = 10min
CONF

sub scrape
{
	my ($server, $db) = @_;
	my $port = PostgreSQL::Test::Cluster::get_free_port();
	my $metrics = '';
	local $ENV{DATA_SOURCE_NAME} = source_conninfo($server, 'watcher', $db) . ' sslmode=disable';
	my $exporter = IPC::Run::start(
		[ 'prometheus-postgres-exporter', "--web.listen-address=127.0.0.1:$port", '--disable-default-metrics',
			'--disable-settings-metrics', "--extend.query-path=$monitoring/postgres-exporter.yml" ], '>&', '/dev/null');

	wait_until(60,
		sub { ($metrics = HTTP::Tiny->new->get("http://127.0.0.1:$port/metrics")->{content}) =~ /^outbox_/m });
	$exporter->kill_kill;
	return map { /^(outbox_.*) (\S+)$/ ? { series => $1, values => "$2+0x30" } : () } split(/\n/, $metrics);
}

sub evaluate
{
	my ($series, @alerts) = @_;
	my $file = PostgreSQL::Test::Utils::tempdir() . '/test.yml';
	my $check = { expr => 'count by (alertname) (ALERTS)', eval_time => '30m',
		exp_samples => [ map { { labels => qq({alertname="$_"}), value => 1 } } @alerts ] };

	append_to_file($file, encode_json({ rule_files => ["$monitoring/prometheus-rules.yml"],
		tests => [ { interval => '1m', input_series => $series, promql_expr_test => [$check] } ] }));
	return join('', run_command([ qw(promtool test rules), $file ]));
}

# It scrapes again, because a passing state, such as a relay's start, would count for half an hour.
sub alerts_are
{
	my ($name, $scrape, @alerts) = @_;
	my $answer;

	return ok(wait_until(20, sub { ($answer = evaluate([ $scrape->() ], @alerts)) =~ /SUCCESS/ }), $name)
	  || diag($answer);
}

sub await { my ($db, $query) = @_; return wait_for_query($node, $db, $query) || die "not true in $db: $query" }

use_node($node);
sql('CREATE ROLE watcher LOGIN IN ROLE pg_monitor');
wait_relay($node, 'postgres') or die 'no relay';
alerts_are('a new database', sub { scrape($node, 'postgres') });

sql(q{
	CREATE TABLE orders (id int PRIMARY KEY);
	CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.capture('orders'), outbox.guard('orders'), outbox.route('invoice', 'BILLING', partitions => 2);
	SELECT outbox.subscribe('OUTBOX', 'billing', 'public.handle', subject => 'outbox.orders.>');
	INSERT INTO orders VALUES (1);
	SELECT outbox.enqueue('invoice', '1', 'written', '{}');
	SELECT outbox.enqueue('reminder', '1', 'due', '{}', not_before => now() + interval '1 day')});
await('postgres', q{SELECT bool_and(applied = 1 AND verdict = 'ok') FROM outbox.subscriptions, outbox.health()});
alerts_are('a capture, routes, a subscription and a scheduled event', sub { scrape($node, 'postgres') });

$node->backup('base');
my $standby = OutboxCluster->new('standby');
$standby->init_from_backup($node, 'base', has_streaming => 1);
$standby->start;
my @standby = scrape($standby, 'postgres');
$standby->stop;
alerts_are('its standby', sub { @standby });
sql(q{SELECT outbox.pause('invoice')});
alerts_are("the standby does not hide the primary's warning",
	sub { (@standby, scrape($node, 'postgres')) }, 'OutboxWarning');

add_source($node);
source_sql($node, 'owner', q{SELECT outbox.grant_monitor('watcher'), outbox.enqueue('order', '1', 'placed', '{}')});
foreach my $case ([ first => 'active' ], [ second => 'waiting' ])
{
	my ($db, $state) = @$case;

	sql("CREATE DATABASE $db");
	sql_in($db, q{CREATE EXTENSION outbox; SELECT outbox.bridge('} . source_conninfo($node) . q{')});
	await($db, "SELECT state = '$state' FROM outbox.bridge_status");
	wait_relay($node, $db) or die 'no relay';
	alerts_are("a sidecar that is $state", sub { scrape($node, $db) });
}
alerts_are('their source', sub { scrape($node, 'shop') });

$node->append_conf('postgresql.conf', 'outbox.workers = 0');
$node->restart;
sql('CREATE DATABASE outside');
sql_in('outside', q{CREATE EXTENSION outbox; SELECT outbox.enqueue('order', '1', 'placed', '{}')});
my $relay = $node->background_psql('outside');
$relay->query_safe(q{SELECT outbox.settle(array_agg(position)) FROM outbox.claim(wait => '30 s')});
alerts_are('an outside relay', sub { scrape($node, 'outside') });
$relay->quit;

check_no_crash($node);
done_testing();
