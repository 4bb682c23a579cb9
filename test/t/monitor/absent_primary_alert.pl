# OutboxNoMetrics fires when a database's primary stops reporting, whoever else still reports.

use strict;
use warnings;

use Cwd qw(abs_path);
use File::Basename qw(dirname);
use JSON::PP;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'promtool is not installed' unless grep { -x "$_/promtool" } split(/:/, $ENV{PATH});

my $rules = abs_path(dirname(__FILE__) . '/../../../monitoring/prometheus-rules.yml');
my ($always, $at_first) = ('1+0x30', '1+0x10 stale');

sub reports
{
	my ($instance, $database, $values) = @_;

	return { series => qq(outbox_health_status{instance="$instance", datname="$database"}), values => $values };
}

sub standby
{
	my ($values, $reason) = @_;
	my $labels = 'instance="b", datname="shop", verdict="warning", reason="' . ($reason // 'standby') . '"';

	return { series => "outbox_health_reason_active{$labels}", values => $values };
}

sub alerts_are
{
	my ($count, $name, @series) = @_;
	my $file = PostgreSQL::Test::Utils::tempdir() . '/test.yml';
	my $check = { expr => 'count(ALERTS{alertname="OutboxNoMetrics", alertstate="firing"}) or vector(0)',
		eval_time => '30m', exp_samples => [ { value => $count } ] };

	append_to_file($file, encode_json({ rule_files => [$rules],
		tests => [ { interval => '1m', input_series => \@series, promql_expr_test => [$check] } ] }));
	return command_ok([ qw(promtool test rules), $file ], $name);
}

my $stopped = reports('a', 'shop', $at_first);
alerts_are(1, 'the only server stops', $stopped);
alerts_are(1, 'a primary stops beside its standby', $stopped, reports('b', 'shop', $always), standby($always));
alerts_are(1, 'or beside a spare sidecar', $stopped, reports('b', 'shop', $always), standby($always, 'sidecar_spare'));
alerts_are(1, 'or beside the server of another database', $stopped, reports('b', 'billing', $always));
alerts_are(0, 'a promotion ends the alert', $stopped, reports('b', 'shop', $always), standby('1+0x20 stale'));
alerts_are(0, 'a standby may go', reports('a', 'shop', $always), reports('b', 'shop', $at_first), standby($at_first));

done_testing();
