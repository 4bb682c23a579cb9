# The exporter's optional queries on outside consumers, set up as docs/monitoring.md says, and their two alerts.

use strict;
use warnings;

use HTTP::Tiny;
use IPC::Run;
use OutboxDocs;
use OutboxNode;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

foreach my $program (qw(promtool prometheus-postgres-exporter))
{
	plan skip_all => "$program is not installed" unless grep { -x "$_/$program" } split(/:/, $ENV{PATH});
}

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
my $dir = PostgreSQL::Test::Utils::tempdir();
my $port = PostgreSQL::Test::Cluster::get_free_port();

use_node($node);
sql(grep { /watched_consumers/ } map { $_->{text} } blocks('docs/monitoring.md'));
sql(q{CREATE ROLE watcher LOGIN IN ROLE pg_monitor; INSERT INTO watched_consumers VALUES ('OUTBOX', 'gone');
	SELECT outbox.enqueue('order', i, 'placed', '{}') FROM generate_series(1, 7) i});
wait_published($node, 'postgres') or die 'not published';
$nats->api("CONSUMER.DURABLE.CREATE.OUTBOX.$_",
	qq({"stream_name": "OUTBOX", "config": {"durable_name": "$_", "ack_policy": "explicit"}}))
  foreach qw(billing abandoned);

append_to_file("$dir/queries.yml", page_text("monitoring/postgres-exporter$_.yml")) foreach '', '-consumers';
local $ENV{DATA_SOURCE_NAME} = $node->connstr('postgres') =~ tr/'//dr . ' user=watcher sslmode=disable';
my $exporter = IPC::Run::start(
	[ qw(setpriv --pdeathsig KILL prometheus-postgres-exporter --disable-default-metrics --disable-settings-metrics),
		"--web.listen-address=127.0.0.1:$port", "--extend.query-path=$dir/queries.yml" ],
	'<', '/dev/null', '>', "$dir/exporter.log", '2>&1');

sub samples
{
	my $url = "http://127.0.0.1:$port/metrics";
	my $text;

	wait_until(60, sub { ($text = HTTP::Tiny->new->get($url)->{content}) =~ /^outbox_health/m })
	  or die slurp_file("$dir/exporter.log");
	return [ sort map { /^outbox_consumer_(\w+)\{.*durable="(\w+)".* (\d+)$/ ? "$2 $1 $3" : () } split(/\n/, $text) ];
}

my @watched = ('billing watched_info 1', 'gone watched_info 1');

# On a busy machine, the query may reach its time limit.
my $samples;
wait_until(60, sub { @{ $samples = samples() } > @watched }) or die 'no figures';
is_deeply($samples, [ 'billing ack_floor 0', 'billing waiting_messages 7', @watched ],
	'only the named consumers that exist have figures');

$nats->freeze;
is_deeply(samples(), \@watched, 'if NATS does not answer, none has, and the other metrics stay');
ok(wait_until(20, sub { samples() && slurp_file("$dir/exporter.log") =~ /outbox_consumer .*statement timeout/ }),
	'because the query gives up by itself');

# Some exporters prepare their queries. So does \gdesc, and \; keeps psql from splitting a query.
my $file = page_text('monitoring/postgres-exporter-consumers.yml');
my ($first_line, $rest) = $file =~ /^outbox_consumer:\n  query: \|\n(.*?\n)(.*?)^  metrics/ms or die 'no query';
my ($limit) = $file =~ /^# +(ALTER ROLE monitor SET statement_timeout.*)/m or die 'no limit for the role';
my @watcher = (extra_params => [qw(-U watcher)]);

like(($node->psql('postgres', "$first_line$rest\\gdesc" =~ s/;/\\;/r, @watcher))[2], qr/multiple commands/,
	'the query cannot be prepared');
like($file, qr/prepares.*first line/s, 'so the file says what to remove');
is(($node->psql('postgres', "$rest\\gdesc", @watcher))[2], '', 'and then it can');
sql($limit =~ s/monitor/watcher/r);
like(($node->psql('postgres', $rest, @watcher))[2], qr/statement timeout/, "the role's limit ends it instead");
is_deeply([ grep { page_text("monitoring/$_.yml") =~ /^ +(?:query: "?)?SET /m }
		  qw(postgres-exporter postgres-exporter-source sql-exporter) ], [], 'no other file begins a query with SET');
$nats->stop;
is_deeply(samples(), \@watched, 'without NATS, none has, and the other metrics stay');
$exporter->kill_kill;
unlike(slurp_file("$dir/queries.yml"), qr/description: .*\bWHERE\b/, 'no description has a piece of a query');

# Each consumer's waiting messages and ack floor, a sample each minute.
my %history = (dead => [ '1+1x10', '5x10' ], busy => [ '9x10', '1+1x10' ], idle => [ '0x10', '5x10' ],
	woken => [ '0x8 1 1', '5x10' ], gone => [ '_x10', '_x10' ]);
my $series = join('', map { <<"YAML" } sort keys %history);
      - {series: 'outbox_consumer_watched_info{durable="$_"}', values: 1x10}
      - {series: 'outbox_consumer_waiting_messages{durable="$_"}', values: $history{$_}[0]}
      - {series: 'outbox_consumer_ack_floor{durable="$_"}', values: $history{$_}[1]}
YAML
append_to_file("$dir/alerts.yml", <<"YAML");
rule_files: ["${\ checkout()}/monitoring/prometheus-rules.yml"]
tests:
  - interval: 1m
    input_series:
$series
    promql_expr_test:
      - expr: count by (alertname, durable) (ALERTS{alertname=~"OutboxConsumer.*", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="OutboxConsumerStalled", durable="dead"}', value: 1}
          - {labels: '{alertname="OutboxConsumerMissing", durable="gone"}', value: 1}
YAML
command_ok([ 'promtool', 'test', 'rules', "$dir/alerts.yml" ], 'only the dead and the missing consumer have an alert');

done_testing();
