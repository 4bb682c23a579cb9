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
my $node = new_cluster('main', nats => $nats, extra => "listen_addresses = '127.0.0.1'\nmax_prepared_transactions = 1");
my $dir = PostgreSQL::Test::Utils::tempdir_short();
my $port = PostgreSQL::Test::Cluster::get_free_port();

use_node($node);
sql(<<'SQL');
CREATE ROLE monitor LOGIN;
SELECT outbox.grant_monitor('monitor');
CREATE TABLE gate ();
GRANT SELECT ON gate TO monitor;
CREATE FUNCTION handle(m outbox.message) RETURNS void BEGIN ATOMIC SELECT; END;
SELECT outbox.subscribe('MISSING', 'stopped', 'public.handle');
SQL

my $config = page_text('monitoring/sql-exporter.yml');
$config =~ s/localhost:5432/127.0.0.1:${\ $node->port}/ or die 'no address';
$config =~ s/interval: \w+/interval: 1s/;
$config .= qq[      - {name: gate, help: gate, values: [count], query: "SELECT count(*) FROM gate"}\n];
append_to_file("$dir/config.yml", $config);
my $exporter = IPC::Run::start(
	[ qw(setpriv --pdeathsig KILL prometheus-sql-exporter),
		'-config.file', "$dir/config.yml", '-web.listen-address', "127.0.0.1:$port" ],
	'<', '/dev/null', '>', "$dir/exporter.log", '2>&1');

sub scrape { return HTTP::Tiny->new->get("http://127.0.0.1:$port/metrics")->{content} }

# Returns the values by their series, renamed as the manual says.
sub samples
{
	return { (scrape() =~ s/^sql_outbox/outbox/mgr =~ s/\bcol="\w+",//gr) =~ /^((?:outbox|sql)_.*) (\S+)$/mg };
}

sub queried_at { return scrape() =~ /^sql_outbox_queried_at_seconds.* (\S+)$/m ? $1 : die 'no time of the last query' }

# Returns the samples from before a further round of queries.
sub samples_before_round
{
	my $samples = samples();
	my $time = queried_at();

	wait_until(60, sub { queried_at() != $time }) or die 'no further query';
	return $samples;
}

# Checks which alerts fire if an earlier answer of the exporter and its present one take turns for ten minutes.
sub alerts_are
{
	my ($name, $before, @alerts) = @_;
	my $now = samples();
	my %values = map { $_ => join(' ', ($before->{$_} // '_', $now->{$_}) x 6) } keys %$now;
	my $series = join(', ', map { "{series: '$_', values: '$values{$_}'}" } keys %values);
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
alerts_are('healthy', samples_before_round());

# The exporter's role has no lock_timeout, so its queries hang without an error.
sql(q{BEGIN; LOCK gate; PREPARE TRANSACTION 'gate'});
wait_for_query($node, 'postgres',
	q{SELECT count(*) > 0 FROM pg_locks WHERE relation = 'gate'::regclass AND NOT granted})
  or die 'no query waits';
alerts_are('hanging', samples(), 'OutboxStaleMetrics');
sql(q{ROLLBACK PREPARED 'gate'});
alerts_are('recovered', samples_before_round());

sql('REVOKE USAGE ON SCHEMA outbox FROM monitor, PUBLIC');
wait_until(60, sub { scrape() =~ /^sql_exporter_last_scrape_failed.*"outbox_health_status".* 1$/m })
  or die 'no query fails';
alerts_are('refusing', samples_before_round(), 'OutboxStaleMetrics');

$node->stop;
wait_until(60, sub { scrape() =~ /^sql_exporter_last_scrape_failed.*"outbox_queried_at_seconds".* 1$/m })
  or die 'no query fails';
alerts_are('stopped', samples(), 'OutboxStaleMetrics');
$exporter->kill_kill;

done_testing();
