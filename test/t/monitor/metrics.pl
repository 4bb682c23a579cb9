# The queries, alert rules and dashboard in monitoring/, with the real exporter
# and a real Prometheus: every metric has a value, every query of the dashboard
# answers, an alert fires when events are stuck.

use strict;
use warnings;

use Cwd qw(abs_path);
use File::Basename qw(dirname);
use HTTP::Tiny;
use JSON::PP;
use OutboxQueue qw(flood);
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

foreach my $program ('prometheus', 'promtool', 'prometheus-postgres-exporter', 'prometheus-sql-exporter')
{
	plan skip_all => "$program is not installed" unless grep { -x "$_/$program" } split(/:/, $ENV{PATH});
}

my $db = 'postgres';
my $monitoring = abs_path(dirname(__FILE__) . '/../../..') . '/monitoring';
my $nats = OutboxNats->start(max_payload => 4096);
# Only a skipped dead letter is a mere warning.
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
listen_addresses = '127.0.0.1'
outbox.retry_max_delay = 200ms
outbox.poison_policy = skip
CONF
my $dir = PostgreSQL::Test::Utils::tempdir('prometheus');
my $exporter_port = PostgreSQL::Test::Cluster::get_free_port();
my $prometheus_port = PostgreSQL::Test::Cluster::get_free_port();
my @pids;
my $owner = $$;

sub launch
{
	my ($log, @command) = @_;
	my $pid = fork() // die "could not fork: $!";

	if ($pid == 0)
	{
		OutboxNats::_die_with_parent();
		open(STDIN, '<', '/dev/null');
		open(STDOUT, '>>', $log);
		open(STDERR, '>&', \*STDOUT);
		exec(@command) or POSIX::_exit(127);
	}
	push @pids, $pid;
	return $pid;
}

END
{
	if (defined $owner && $$ == $owner)
	{
		local $?;
		kill('KILL', @pids);
		waitpid($_, 0) foreach @pids;
	}
}

sub get
{
	my ($port, $path) = @_;
	my $response = HTTP::Tiny->new(timeout => 30)->get("http://127.0.0.1:$port/$path");

	return $response->{success} ? $response->{content} : "status $response->{status}: $response->{content}";
}

# The result of a query to Prometheus, a list; undef and a message if it has none.
sub ask
{
	my ($expr) = @_;
	my $text = get($prometheus_port, 'api/v1/query?query=' . HTTP::Tiny->new->_uri_escape($expr));
	my $answer = eval { decode_json($text) };

	return $answer->{data}{result} if $answer && $answer->{status} eq 'success';
	diag("$expr: $text");
	return undef;
}

# --- something of everything: published, refused, late
$node->safe_psql($db, q{CREATE ROLE watcher LOGIN; GRANT pg_monitor TO watcher});
$node->safe_psql($db, q{SELECT outbox.enqueue('order', i::text, 'placed', '{}') FROM generate_series(1, 50) i});
$node->safe_psql($db, q{SELECT outbox.enqueue_text('big', '1', 'x', repeat('x', 9000))});
$node->safe_psql($db, q{CREATE FUNCTION handle(m outbox.message) RETURNS void BEGIN ATOMIC SELECT; END; SELECT outbox.subscribe('OUTBOX', 'metrics', 'public.handle')});
ok(wait_published($node, $db), 'published');
# The relay counts these after the commit that shows them.
ok(wait_for_query($node, $db, q{SELECT published >= 50 AND (SELECT sum(dead_letters) > 0 FROM outbox.stat_aggregate_types) FROM outbox.status()}), 'and counted');
ok(wait_for_query($node, $db, 'SELECT applied = 50 FROM outbox.subscriptions'), 'and handled');

add_source($node);
$node->safe_psql($db, q{SELECT outbox.bridge('} . source_conninfo($node) . q{')});
ok(wait_for_query($node, $db, 'SELECT last_contact_at IS NOT NULL AND lag IS NOT NULL FROM outbox.bridge_status'), 'a source is read');
# The call of bridge() has restarted the workers.
ok(wait_for_query($node, $db, q{SELECT state = 'active' AND lag IS NOT NULL FROM outbox.subscriptions}), 'the subscription is back');

my $host = $node->host;
$ENV{DATA_SOURCE_NAME} = "user=watcher host=$host port=" . $node->port . " dbname=$db sslmode=disable";
launch("$dir/exporter.log", 'prometheus-postgres-exporter', "--web.listen-address=127.0.0.1:$exporter_port",
	"--extend.query-path=$monitoring/postgres-exporter.yml", '--disable-default-metrics', '--disable-settings-metrics');
my $metrics = '';
wait_until(60, sub { ($metrics = get($exporter_port, 'metrics')) =~ /^outbox_health_status/m })
  || diag($metrics, slurp_file("$dir/exporter.log"));

# every metric that the file promises, with # HELP, # TYPE and a value; errors of queries would show in the log
my $yaml = slurp_file("$monitoring/postgres-exporter.yml");
my $namespace;
foreach my $line (split(/\n/, $yaml))
{
	$namespace = $1 if $line =~ /^(\w+):$/;
	next unless $line =~ /^\s+- (\w+): \{usage: "(GAUGE|COUNTER|HISTOGRAM)"/;
	my $name = "${namespace}_$1";
	my $sample = $2 eq 'HISTOGRAM' ? "${name}_bucket" : $name;

	like($metrics, qr/^\Q$sample\E\{.*datname="postgres".*\} [0-9.e+]+$/m, "$name has a value");
	like($name, $2 eq 'COUNTER' ? qr/_total$/ : qr/^(?!.*_total$)/, 'and is named as a ' . lc($2));
}
like($metrics, qr/^outbox_stream_published_events_total\{.*stream="OUTBOX".*\} 50$/m, 'what was published is counted');
like($metrics, qr/^outbox_subscription_applied_messages_total\{.*durable="metrics".*\} 50$/m, 'and handled');
like($metrics, qr/^outbox_aggregate_type_dead_letters_total\{aggregate_type="big".*\} 1$/m, 'and what was refused');
like($metrics, qr/^outbox_latency_seconds_count\{.*stage="ack_to_settle"\} 50$/m, 'and timed');
unlike(slurp_file("$dir/exporter.log"), qr/level=error.*outbox/, 'no query failed');

# --- the other exporter: the same names and values, after its prefix
my $sql_port = PostgreSQL::Test::Cluster::get_free_port();
my $sql_config = slurp_file("$monitoring/sql-exporter.yml");
my $sql_metrics = '';
$node->append_conf('pg_hba.conf', 'host all all 127.0.0.1/32 trust');
$node->reload;
$sql_config =~ s{postgres://\S+}{postgres://watcher\@127.0.0.1:@{[$node->port]}/$db?sslmode=disable};
append_to_file("$dir/sql-exporter.yml", $sql_config =~ s/interval: 15s/interval: 2s/r);
{
	local $ENV{CONFIG} = "$dir/sql-exporter.yml";

	launch("$dir/sql-exporter.log", 'prometheus-sql-exporter', '-config.file', "$dir/sql-exporter.yml", '-web.listen-address', "127.0.0.1:$sql_port");
}
wait_until(60, sub { ($sql_metrics = get($sql_port, 'metrics')) =~ /^sql_outbox_latency_quantile_seconds/m }) || diag(slurp_file("$dir/sql-exporter.log"));
# That scrape may have passed the earlier queries before they had run.
$sql_metrics = get($sql_port, 'metrics');
foreach my $name ($sql_config =~ /- name: (outbox_\w+)/g)
{
	like($sql_metrics, qr/^sql_$name\{.*datname="postgres".*\} [0-9.e+-]+$/m, "sql-exporter has $name");
}
like($sql_metrics, qr/^sql_outbox_stream_published_events_total\{.*stream="OUTBOX".*\} 50$/m, 'with its value');

# --- Prometheus, with rules that don't wait
my $rules = slurp_file("$monitoring/prometheus-rules.yml");
my ($out, $err) = run_command([ 'promtool', 'check', 'rules', "$monitoring/prometheus-rules.yml" ]);
like("$out$err", qr/SUCCESS: 15 rules found/, 'promtool accepts the rules');
append_to_file("$dir/standby.yml", <<"EOC");
rule_files: ["$monitoring/prometheus-rules.yml"]
tests:
  - interval: 1m
    input_series:
      - {series: 'outbox_subscription_state_info{instance="primary", datname="d", state="not running"}', values: 1 1 1}
      - {series: 'outbox_health_reason_active{instance="primary", datname="d", reason="subscription_stopped"}', values: 1 1 1}
      - {series: 'outbox_subscription_state_info{instance="standby", datname="d", state="not running"}', values: 1 1 1}
      - {series: 'outbox_health_reason_active{instance="standby", datname="d", reason="standby"}', values: 1 1 1}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OutboxSubscriptionStopped"})
        eval_time: 2m
        exp_samples: [{labels: '{instance="primary"}', value: 1}]
EOC
command_ok([ 'promtool', 'test', 'rules', "$dir/standby.yml" ], 'a standby runs no subscription, and that is no alert');
append_to_file("$dir/source.yml", qq{rule_files: ["$monitoring/prometheus-rules.yml"]\ntests:\n} . join('', map { <<"EOC" } qw(unreachable rewound late)));
  - interval: 1m
    input_series: [{series: 'outbox_health_reason_active{datname="d", reason="source_$_"}', values: 1 1 1}]
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname=~"OutboxSource.*", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="OutboxSource\u$_"}', value: 1}]
EOC
command_ok([ 'promtool', 'test', 'rules', "$dir/source.yml" ], "each of a source's three reasons has its alert");
append_to_file("$dir/late.yml", <<"EOC");
rule_files: ["$monitoring/prometheus-rules.yml"]
tests:
  - interval: 1m
    input_series: [{series: 'outbox_health_reason_active{datname="d", reason="backlog_late"}', values: 1 1 1}]
    promql_expr_test:
      - expr: count(ALERTS{alertname="OutboxEventsLate", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{value: 1}]
EOC
command_ok([ 'promtool', 'test', 'rules', "$dir/late.yml" ], 'a late event has its alert even if no relay knows its age');
$rules =~ s/for: \d+m/for: 0s/g;
$rules =~ s/lag_seconds > 300/lag_seconds > 1/;
append_to_file("$dir/rules.yml", $rules);
append_to_file("$dir/prometheus.yml", <<"EOC");
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: ["$dir/rules.yml"]
scrape_configs:
  - job_name: postgres
    static_configs: [{targets: ["127.0.0.1:$exporter_port"]}]
EOC
launch("$dir/prometheus.log", 'prometheus', "--config.file=$dir/prometheus.yml", "--storage.tsdb.path=$dir/data",
	"--web.listen-address=127.0.0.1:$prometheus_port");
ok(wait_until(60, sub { get($prometheus_port, '-/ready') =~ /Ready/ && @{ ask('outbox_health_status') // [] } > 0 }), 'Prometheus has the metrics')
  || diag(slurp_file("$dir/prometheus.log"));

# --- the dashboard: each query answers; rates need two scrapes and a new event in between
ok(wait_until(60, sub {
	$node->safe_psql($db, q{SELECT outbox.enqueue('order', 'more', 'placed', '{}')});
	my $rate = ask('rate(outbox_stream_published_events_total[1m]) > 0');
	return $rate && @$rate > 0;
}), 'rates are computed');
my $dashboard = decode_json(slurp_file("$monitoring/grafana.json"));
my $queries = 0;
foreach my $target (map { @{ $_->{targets} } } @{ $dashboard->{panels} })
{
	my $expr = $target->{expr};

	$expr =~ s/\$datname/.*/g;
	$expr =~ s/\$__rate_interval/1m/g;
	# After a scrape that took longer than its interval, all series are stale until the next one.
	ok(wait_until(15, sub { @{ ask($expr) // [] } > 0 }), "the dashboard's $target->{expr}");
	$queries++;
}
cmp_ok($queries, '>=', 15, 'the dashboard has queries');
is_deeply([ map { $_->{title} } grep { $_->{targets}[0]{instant} } @{ $dashboard->{panels} } ], [qw(Health Reasons)],
	'the verdict and its reasons are those of the present');

# --- alerts
sub alerts
{
	my $answer = eval { decode_json(get($prometheus_port, 'api/v1/alerts')) } // {};

	return map { $_->{labels}{alertname} } grep { $_->{state} eq 'firing' } @{ $answer->{data}{alerts} // [] };
}
ok(wait_until(60, sub { grep { $_ eq 'OutboxWarning' } alerts() }), 'a dead letter: a warning fires');
ok(!(grep { $_ eq 'OutboxStuck' } alerts()), 'and nothing is stuck');
$nats->stop;
ok(wait_until(60, sub { grep { $_ eq 'OutboxStuck' } alerts() }), 'without a broker, OutboxStuck fires');
ok(wait_until(60, sub { grep { $_ eq 'OutboxSubscriptionStopped' } alerts() }), 'and an alert for the subscription');
ok(wait_until(60, sub { grep { $_->{value}[1] eq 'NaN' } @{ ask('outbox_subscription_lag_seconds') // [] } }),
	'its unknown lag is not exported as zero');
ok(wait_until(60, sub { get($sql_port, 'metrics') =~ /^sql_outbox_subscription_lag_seconds\{.*\} NaN$/m }),
	'nor by sql-exporter');
ok(!(grep { $_ eq 'OutboxSubscriptionLate' } alerts()), 'and does not count as late');
$nats->restart;
ok(wait_until(60, sub { !grep { $_ eq 'OutboxStuck' } alerts() }), 'and is over with it');

$node->safe_psql($db, q{ALTER SYSTEM SET outbox.lag_warning = '1s'; SELECT pg_reload_conf()});
$node->safe_psql($db, q{
	CREATE OR REPLACE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS 'BEGIN RAISE lock_not_available; END';
	SELECT outbox.enqueue('order', '1', 'placed', '{}')});
ok(wait_until(60, sub { join(' ', map { $_->{metric}{durable} } @{ ask('ALERTS{alertname="OutboxSubscriptionLate", alertstate="firing"}') // [] }) eq 'metrics' }),
	'an alert names the subscription that is late');
$node->safe_psql($db, q{SELECT outbox.pause_subscription('OUTBOX', 'metrics')});

# --- a queue whose handlers have gone, which has parked two messages and has three to handle
# A sidecar can have no queue of its own.
$node->safe_psql($db, q{SELECT outbox.unbridge();
	SELECT outbox.subscribe_queue('OUTBOX', 'billing', subject => 'outbox.sale.>', max_attempts => 1)});
wait_for_query($node, $db, q{SELECT state = 'active' FROM outbox.subscriptions WHERE durable = 'billing'});
$node->safe_psql($db, q{
	SELECT outbox.put_message('billing', 'sale', id, 'made', '{}') FROM unnest('{a, a, b, b, c, d}'::text[]) id;
	SELECT outbox.give_back('billing', event_id, attempt, 'no') FROM outbox.receive('billing');
	SELECT event_id FROM outbox.receive('billing') \gset
	SELECT outbox.take('billing', :'event_id')});
my %of_queue = (waiting_messages => 3, parked_now => 2, applied_messages_total => 1, failures_total => 1);
my @exporters = ([ 'postgres-exporter', $exporter_port, '' ], [ 'sql-exporter', $sql_port, 'sql_' ]);
foreach my $exporter (@exporters)
{
	my ($name, $port, $prefix) = @$exporter;

	foreach my $metric (sort keys %of_queue)
	{
		my $sample = qr/^${prefix}outbox_subscription_$metric\{.*durable="billing".*\} $of_queue{$metric}$/m;

		ok(wait_until(30, sub { get($port, 'metrics') =~ $sample }), "$name has a queue's $metric");
	}
}
my ($backlog) = grep { /subscription_waiting/ } map { $_->{expr} } map { @{ $_->{targets} } } @{ $dashboard->{panels} };
foreach my $case (
	[ $backlog =~ s/datname=~"\$datname"/durable="billing"/r . ' == 3', 'the dashboard has its backlog' ],
	[ 'ALERTS{alertname="OutboxSubscriptionLate", alertstate="firing", durable="billing"}', 'an alert names it' ],
	[ 'ALERTS{alertname="OutboxStuck"} and on () outbox_health_reason_active{reason="queue_unattended"}',
		'and that nobody handles it is critical' ])
{
	ok(wait_until(30, sub { @{ ask($case->[0]) // [] } > 0 }), $case->[1]);
}
flood($node, 21_000);
foreach my $exporter (@exporters)
{
	my ($name, $port, $prefix) = @$exporter;
	my $estimate = qr/^${prefix}outbox_queues_stored_messages\{.*\} [2-4]\d{4}$/m;

	ok(wait_until(30, sub { get($port, 'metrics') =~ /\A(?![\s\S]*subscription_waiting_messages\{)[\s\S]*$estimate/ }),
		"$name estimates a large backlog, and does not count it");
}
$node->safe_psql($db, q{SELECT outbox.unsubscribe('OUTBOX', 'billing', forget => true)});

$nats->tool('create', 'FULL', 'full.>', '--max-msgs', 1, '--discard-new');
$node->safe_psql($db, q{SELECT outbox.route('full', 'FULL'); SELECT outbox.enqueue('full', '1', 'placed', '{}') FROM generate_series(1, 2)});
ok(wait_until(60, sub { join(' ', map { $_->{metric}{stream} } @{ ask('ALERTS{alertname="OutboxStreamFailing", alertstate="firing"}') // [] }) eq 'FULL' }),
	'an alert names the stream that is full');

$nats->tool('delete', 'OUTBOX');
$node->safe_psql($db, q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
ok(wait_until(60, sub { join(' ', map { $_->{metric}{stream} } @{ ask('ALERTS{alertname="OutboxStreamLostEvents", alertstate="firing"}') // [] }) eq 'OUTBOX' }),
	'and another one the stream that has lost events');

check_no_crash($node);
done_testing();
