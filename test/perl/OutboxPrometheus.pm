# OutboxPrometheus.pm
#
# Real exporters and a real Prometheus with the files of monitoring/, set up as docs/monitoring.md says.
# They read the database "shop" on loopback as the role "monitor". The rules are unchanged, so an alert
# counts as soon as it is pending.
#
#   needs_prometheus();
#   my $prometheus = OutboxPrometheus->start('postgres-exporter', $primary->port, $standby->port);
#   $prometheus->await_scrapes(time());
#   is_deeply([ $prometheus->complaints ], [], 'all is well');

package OutboxPrometheus;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use HTTP::Tiny;
use IPC::Run;
use JSON::PP;
use OutboxDocs qw(blocks page_text);
use OutboxNode qw(checkout);
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT = qw(needs_prometheus panel_queries);

# This is also the time limit of a scrape, so it must suffice on a busy machine.
my $INTERVAL = '4s';

# Skips the file if a program is missing.
sub needs_prometheus
{
	foreach my $program (qw(prometheus prometheus-postgres-exporter prometheus-sql-exporter))
	{
		plan skip_all => "$program is not installed" unless grep { -x "$_/$program" } split(/:/, $ENV{PATH});
	}
	return;
}

# Returns the queries of the dashboard's panels whose titles match, with the variables filled in.
sub panel_queries
{
	my ($title) = @_;
	my @panels = grep { $_->{title} =~ $title } @{ decode_json(page_text('monitoring/grafana.json'))->{panels} };

	croak "no panel matches $title" if !@panels;
	return map { $_->{expr} =~ s/\$datname/.*/gr =~ s/\$__rate_interval/1m/gr } map { @{ $_->{targets} } } @panels;
}

# Starts a program that ends with the test at the latest, and returns its address.
sub _launch
{
	my ($self, $program, @options) = @_;
	my $port = PostgreSQL::Test::Cluster::get_free_port();
	my @command = (qw(setpriv --pdeathsig KILL), $program, "--web.listen-address=127.0.0.1:$port", @options);
	my $log = "$PostgreSQL::Test::Utils::log_path/${program}_$port.log";

	push @{ $self->{programs} }, IPC::Run::start(\@command, '<', '/dev/null', '>', $log, '2>&1');
	return "127.0.0.1:$port";
}

# Starts an exporter for each server, and returns the lines of their job.
sub _postgres_exporters
{
	my ($self, @urls) = @_;
	my $queries = "$self->{dir}/queries.yml";
	my @targets;

	append_to_file($queries, page_text("monitoring/postgres-exporter$_.yml")) foreach '', '-consumers';
	foreach my $url (@urls)
	{
		local $ENV{DATA_SOURCE_NAME} = $url;
		push @targets, $self->_launch('prometheus-postgres-exporter', "--extend.query-path=$queries",
			'--disable-default-metrics', '--disable-settings-metrics');
	}
	return '    static_configs: ' . encode_json([ { targets => \@targets } ]);
}

# Starts one exporter for all servers, and returns the lines of its job.
sub _sql_exporter
{
	my ($self, @urls) = @_;
	my $config = page_text('monitoring/sql-exporter.yml');
	my ($renaming) = grep { /metric_relabel_configs/ } map { $_->{text} } blocks('docs/monitoring.md');

	$config =~ s{^( +- )postgres://.*\n}{join('', map { "$1$_\n" } @urls)}me or croak 'the file has no connection';
	$config =~ s/interval: \w+/interval: $INTERVAL/;
	append_to_file("$self->{dir}/queries.yml", $config);
	my $target = $self->_launch('prometheus-sql-exporter', "--config.file=$self->{dir}/queries.yml");
	return "    static_configs: [{targets: ['$target']}]\n$renaming";
}

# Watches the servers on these ports through "postgres-exporter" or "sql-exporter".
sub start
{
	my ($class, $exporter, @ports) = @_;
	my $dir = PostgreSQL::Test::Utils::tempdir('prometheus');
	my $self = bless { exporter => $exporter, servers => scalar(@ports), dir => $dir }, $class;
	my @urls = map { "postgres://monitor\@127.0.0.1:$_/shop?sslmode=disable" } @ports;
	my $job = $exporter eq 'sql-exporter' ? $self->_sql_exporter(@urls) : $self->_postgres_exporters(@urls);

	append_to_file("$dir/prometheus.yml", <<"YAML");
global: {scrape_interval: $INTERVAL, evaluation_interval: 1s}
rule_files: ["${\ checkout()}/monitoring/prometheus-rules.yml"]
scrape_configs:
  - job_name: outbox
$job
YAML
	$self->{url} =
	  'http://' . $self->_launch('prometheus', "--config.file=$dir/prometheus.yml", "--storage.tsdb.path=$dir/data");
	wait_until(60, sub { HTTP::Tiny->new->get("$self->{url}/-/ready")->{success} });
	return $self;
}

sub stop
{
	my ($self) = @_;

	$_->kill_kill(grace => 1) foreach splice(@{ $self->{programs} });
	return;
}

sub exporter { return $_[0]->{exporter} }

sub _api
{
	my ($self, $path, %parameters) = @_;
	my $http = HTTP::Tiny->new;
	my $response = $http->get("$self->{url}/api/v1/$path?" . $http->www_form_urlencode(\%parameters));

	croak "Prometheus refuses $path @{[ %parameters ]}: $response->{content}" if !$response->{success};
	return decode_json($response->{content})->{data};
}

# Returns a hash for each series of the result, with its labels and its "value". It dies if the query fails.
sub query
{
	my ($self, $query) = @_;

	return map { +{ %{ $_->{metric} }, value => $_->{value}[1] } } @{ $self->_api('query', query => $query)->{result} };
}

# The same for the dashboard's panels whose titles match.
sub panel
{
	my ($self, $title) = @_;

	return map { $self->query($_) } panel_queries($title);
}

# Returns the names of the alerts that are pending or firing.
sub alerts
{
	my ($self) = @_;

	return map { $_->{labels}{alertname} } @{ $self->_api('alerts')->{alerts} };
}

sub _rule_group { return $_[0]->_api('rules')->{groups}[0] }

# Waits until every server has been queried after this time, and the rules have seen the results.
sub await_scrapes
{
	my ($self, $since) = @_;
	my $queried_at =
	  $self->exporter eq 'sql-exporter' ? 'outbox_queried_at_seconds' : 'timestamp(outbox_health_status)';

	wait_until(60, sub { $self->query("count($queried_at > $since) == $self->{servers}") });

	# The first evaluation that ends may have begun earlier.
	for (1 .. 2)
	{
		my $before = $self->_rule_group->{lastEvaluation};

		wait_until(60, sub { $self->_rule_group->{lastEvaluation} ne $before });
	}
	return;
}

# Returns, in words, each sign of trouble in the alerts, the exporters and the dashboard.
sub complaints
{
	my ($self) = @_;
	my $failures = 'up == 0 or pg_up == 0 or pg_exporter_last_scrape_error > 0 or sql_exporter_last_scrape_failed > 0';
	my $health = join(' ', map { $_->{value} } $self->panel(qr/^Health$/));

	return (
		(map { "alert $_" } $self->alerts),
		(map { "rule $_->{name} fails" } grep { $_->{health} ne 'ok' } @{ $self->_rule_group->{rules} }),
		(map { 'a query fails: ' . encode_json($_) } $self->query($failures)),
		(map { "the dashboard lists $_->{reason}" } $self->panel(qr/^Reasons$/)),
		($health eq '0' ? () : "the dashboard's health is '$health'"));
}

1;
