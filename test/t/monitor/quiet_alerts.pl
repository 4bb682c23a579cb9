# No alert fires on a healthy deployment of the manual. The real exporter reads each one, and promtool evaluates
# the rules and the dashboard's queries over half an hour of those values.

use strict;
use warnings;

use HTTP::Tiny;
use IPC::Run;
use JSON::PP;
use OutboxCluster;
use OutboxNode;
use OutboxPrometheus qw(panel_queries);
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
	my ($server, $db, $queries) = @_;
	my $file = "$monitoring/" . ($queries // 'postgres-exporter.yml');
	my $port = PostgreSQL::Test::Cluster::get_free_port();
	my $metrics = '';
	local $ENV{DATA_SOURCE_NAME} = source_conninfo($server, 'watcher', $db) . ' sslmode=disable';
	my $exporter = IPC::Run::start(
		[ 'prometheus-postgres-exporter', "--web.listen-address=127.0.0.1:$port", '--disable-default-metrics',
			'--disable-settings-metrics', "--extend.query-path=$file" ], '>&', '/dev/null');

	wait_until(60,
		sub { ($metrics = HTTP::Tiny->new->get("http://127.0.0.1:$port/metrics")->{content}) =~ /^outbox_/m });
	$exporter->kill_kill;
	$metrics =~ /^pg_exporter_last_scrape_error 0$/m or die "a query fails in $db";

	# Each outbox-sidecar has a server of its own, and the same name for its database.
	$metrics =~ s/datname="(first|second)"/datname="sidecar",instance="$1"/g;
	return map { /^(outbox_.*) (\S+)$/ ? { series => $1, values => "$2+0x30" } : () } split(/\n/, $metrics);
}

my ($health) = panel_queries(qr/^Health$/);
my ($reasons) = panel_queries(qr/^Reasons$/);
my ($parked) = grep { /parked/ } panel_queries(qr/^Subscriptions/);

# A check for promtool: the query has one series for each of these values of the label, and no other.
sub once_each
{
	my ($query, $label, $values) = @_;

	return { expr => "count by ($label) ($query)",
		exp_samples => [ map { { labels => qq({$label="$_"}), value => 1 } } @{ $values // [] } ] };
}

sub evaluate
{
	my ($series, %expected) = @_;
	my $file = PostgreSQL::Test::Utils::tempdir() . '/test.yml';
	my @checks = (
		once_each('ALERTS', 'alertname', $expected{alerts}),
		once_each($reasons, 'reason', $expected{reasons}),
		{ expr => $health, exp_samples => [ { value => $expected{health} // 0 } ] },
		{ expr => "sum($parked) or vector(0)", exp_samples => [ { value => $expected{parked} // 0 } ] });

	$_->{eval_time} = '30m' foreach @checks;
	append_to_file($file, encode_json({ rule_files => ["$monitoring/prometheus-rules.yml"],
		tests => [ { interval => '1m', input_series => $series, promql_expr_test => \@checks } ] }));
	return join('', run_command([ qw(promtool test rules), $file ]));
}

# It scrapes again, because a passing state, such as a relay's start, would count for half an hour.
sub alerts_are
{
	my ($name, $scrape, %expected) = @_;
	my $answer;

	return ok(wait_until(20, sub { ($answer = evaluate([ $scrape->() ], %expected)) =~ /SUCCESS/ }), $name)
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

sub scrape_both
{
	my @arguments = @_;

	$node->wait_for_catchup($standby);
	return map { scrape($_, @arguments) } $node, $standby;
}

alerts_are('with its standby', sub { scrape_both('postgres') });
alerts_are('a standby alone is not ok', sub { scrape($standby, 'postgres') }, health => 1, reasons => ['standby']);

sql(q{
	CREATE FUNCTION refuse(outbox.message) RETURNS void LANGUAGE plpgsql AS $$BEGIN RAISE 'refused'; END$$;
	SELECT outbox.subscribe('OUTBOX', 'refusing', 'public.refuse', subject => 'outbox.orders.>', max_attempts => 1)});
await('postgres', 'SELECT count(*) = 1 FROM outbox.parked_messages');
alerts_are("the standby neither hides nor repeats the primary's warning", sub { scrape_both('postgres') },
	alerts => ['OutboxWarning'], health => 1, reasons => ['messages_parked'], parked => 1);

add_source($node);
source_sql($node, 'owner', q{SELECT outbox.grant_monitor('watcher'), outbox.enqueue('order', '1', 'placed', '{}')});
foreach my $case ([ first => 'active' ], [ second => 'waiting' ])
{
	my ($db, $state) = @$case;

	sql("CREATE DATABASE $db");
	sql_in($db, q{CREATE EXTENSION outbox; SELECT outbox.bridge('} . source_conninfo($node) . q{')});
	await($db, "SELECT state = '$state' FROM outbox.bridge_status");
	wait_relay($node, $db) or die 'no relay';
}

sub scrape_sidecars { return map { scrape($node, $_) } qw(first second) }

alerts_are('a sidecar and its spare', \&scrape_sidecars);
alerts_are('a spare alone is not ok', sub { scrape($node, 'second') }, health => 1, reasons => ['sidecar_spare']);
alerts_are('their source and its standby', sub { scrape_both('shop', 'postgres-exporter-source.yml') });
$standby->stop;

my $subscribe = q{
	CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.subscribe('OUTBOX', 'shared', 'public.handle')};
sql_in('first', $subscribe);
await('first', 'SELECT applied > 0 FROM outbox.subscriptions');
sql_in('second', $subscribe);
await('second', q{SELECT bool_or(reason = 'subscription_standby') FROM outbox.health()});
alerts_are('both sidecars have a subscription', \&scrape_sidecars);
alerts_are('no sidecar is known to run it', sub { scrape($node, 'second') },
	alerts => ['OutboxWarning'], health => 1, reasons => [qw(sidecar_spare subscription_standby)]);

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
