# sql-exporter serves the last good result of each query. That must neither keep an alert nor hide an outage.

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

foreach my $program (qw(promtool prometheus-sql-exporter))
{
	plan skip_all => "$program is not installed" unless grep { -x "$_/$program" } split(/:/, $ENV{PATH});
}

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "listen_addresses = '127.0.0.1'");
my $dir = PostgreSQL::Test::Utils::tempdir_short();
my $port = PostgreSQL::Test::Cluster::get_free_port();

use_node($node);
sql(<<'SQL');
CREATE ROLE monitor LOGIN;
SELECT outbox.grant_monitor('monitor');
CREATE FUNCTION handle(m outbox.message) RETURNS void BEGIN ATOMIC SELECT; END;
SELECT outbox.subscribe('MISSING', 'stopped', 'public.handle');
SQL

my $config = page_text('monitoring/sql-exporter.yml');
$config =~ s/localhost:5432/127.0.0.1:${\ $node->port}/ or die 'no address';
$config =~ s/interval: \w+/interval: 1s/;
append_to_file("$dir/config.yml", $config);
my $exporter = IPC::Run::start(
	[ qw(setpriv --pdeathsig KILL prometheus-sql-exporter),
		'-config.file', "$dir/config.yml", '-web.listen-address', "127.0.0.1:$port" ],
	'<', '/dev/null', '>', "$dir/exporter.log", '2>&1');

sub scrape { return HTTP::Tiny->new->get("http://127.0.0.1:$port/metrics")->{content} }

# Checks which alerts fire if the exporter gives its present answer for ten minutes.
sub alerts_are
{
	my ($name, @alerts) = @_;
	my %samples = (scrape() =~ s/^sql_outbox/outbox/mgr =~ s/\bcol="\w+",//gr) =~ /^((?:outbox|sql)_.*) (\S+)$/mg;
	my $series = join(', ', map { "{series: '$_', values: '" . join(' ', ($samples{$_}) x 11) . "'}" } keys %samples);
	my $expected = join(', ', map { qq({labels: '{alertname="$_"}', value: 1}) } @alerts);

	append_to_file("$dir/$name.yml", <<"YAML");
rule_files: ["${\ checkout()}/monitoring/prometheus-rules.yml"]
tests:
  - interval: 1m
    input_series: [$series]
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [$expected]
YAML
	return command_ok([ 'promtool', 'test', 'rules', "$dir/$name.yml" ], "the alerts of a $name server");
}

foreach my $label ('reason="subscription_', 'durable="stopped"')
{
	wait_until(60, sub { index(scrape(), $label) >= 0 }) or die slurp_file("$dir/exporter.log");
}
sql(q{SELECT outbox.unsubscribe('MISSING', 'stopped')});
ok(wait_until(20, sub { scrape() !~ /reason=|durable=/ }), 'the last reason and the last subscription disappear');
ok(wait_until(60, sub { scrape() =~ /^sql_outbox_health_status.* 0$/m }), 'the database is healthy again');
alerts_are('healthy');

# A fast shutdown could first show the exporter that the relay has ended.
$node->stop('immediate');
wait_until(60, sub { scrape() =~ /^sql_exporter_last_scrape_failed.*"outbox_health_status".* 1$/m })
  or die 'no query fails';
alerts_are('stopped', 'OutboxStaleMetrics');
$exporter->kill_kill;

done_testing();
