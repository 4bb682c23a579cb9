# A subscription's lag is seen while its handler is slow, fails or hangs, and while it has no
# connection. PostgreSQL's clock is a day ahead of the NATS server's, and later a day behind.

use strict;
use warnings;

use Cwd qw(abs_path);
use FindBin;
use OutboxHealth;
use OutboxSubscribe;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $root = abs_path("$FindBin::RealBin/../../..");
my $clock = PostgreSQL::Test::Utils::tempdir('clock') . '/shift';
my $nats = OutboxNats->start;

sub on_shifted_clock
{
	my ($days, $start) = @_;

	unlink($clock);
	append_to_file($clock, pack('q', $days * 86_400_000_000));
	local $ENV{CLOCKSHIFT_FILE} = $clock;
	local $ENV{LD_PRELOAD} = "$root/test/tools/build/clockshift.so";
	return $start->();
}

-e "$root/test/tools/build/clockshift.so" or die 'clockshift.so is missing: make -C test/tools';
my $node = on_shifted_clock(1, sub {
	new_cluster('main', nats => $nats, extra => "outbox.workers = 0\noutbox.lag_warning = 1s\noutbox.retry_max_delay = 300ms");
});

my $bindir = $node->config_data('--bindir');

sub as_role
{
	my ($role, $query) = @_;
	my (undef, $out, $err) = $node->psql('postgres', "SET ROLE $role; $query");

	return $out . $err;
}

sub is_late { return sql(q{SELECT count(*) FROM outbox.health() WHERE reason = 'subscription_late'}) }

prepare_handler($node);
prepare_publishing($node, $nats);
create_health_waits($node, 'postgres');
sql(q{
	CREATE ROLE watcher LOGIN IN ROLE pg_monitor;
	CREATE ROLE other;
	CREATE ROLE stranger;
	SELECT outbox.grant_consumer('other');
	GRANT USAGE ON SCHEMA outbox TO stranger});
begin_case('"storage": "memory"');
shows(q{lag = '0'}, 'an empty stream: no lag');

# --- one aggregate is held up
sql('UPDATE gate SET refused = 1');
publish('s.a', 's.b');
ok(handled(1), 'another aggregate goes on');
reason('warning', 'subscription_late', 'S/d .* 1$');
ok(wait_until(60, sub { remedy('subscription_late') =~ /Repair the handler/ }), 'with the remedy of its cause');
shows(q{lag BETWEEN '1 s' AND '1 hour'}, "the difference of the clocks is not counted");

# --- the subscription receives no more
publish(('s.a') x 100);
shows('waiting = 101', 'a backlog');
publish(('s.a') x 100);
shows('waiting = 201', 'which is counted although nothing is delivered');
sql(q{
	INSERT INTO outbox.parked_message (subscription, message, error_code, last_error, attempts)
	SELECT id, json_populate_record(NULL::outbox.message, '{}'), 'P0001', 'x', 1 FROM outbox.subscription, generate_series(1, 3)});
my ($screen) = run_command([ "$bindir/outbox-top", '-i', '0.1', '-v', 'subscriptions', $node->connstr('postgres') . ' user=watcher' ]);
like($screen, qr/unhandled 201\b.*^S\/d +active +[\d.]+[sm]\S* +201 +0 +\S+ +3 /ms, 'outbox-top shows the figures');
my ($section) = as_role('watcher', 'SELECT outbox.report_html()') =~ m{<section id="subscriptions">.*?<tbody>(.*?)</table>}s;
like(($section // '') =~ s/(<[^>]*>)+/|/gr, qr/^\|S\|d\|active\|[\d.]+&nbsp;(s|min)\|201\|[\d.]+\|3\|&ndash;\|$/, 'and so does the report');
is(as_role('other', 'SELECT count(lag), (SELECT count(*) FROM outbox.subscription_progress()) FROM outbox.subscriptions'), '0|0',
	'another consumer does not see them');
like(as_role('stranger', 'SELECT * FROM outbox.subscription_progress()'), qr/permission denied/, 'nor does a role without rights');

# --- no worker
sql(q{SELECT outbox.pause_subscription('S', 'd')});
shows('pid IS NULL', 'paused');
my $lag = sql('SELECT lag FROM outbox.subscriptions');
shows("lag > '$lag' AND rate = 0", 'the lag grows without a worker');
$node->stop;
on_shifted_clock(-1, sub { $node->start });
is(sql('SELECT lag IS NULL FROM outbox.subscriptions'), 't', 'after a restart it is not known');
sql(q{SELECT outbox.resume_subscription('S', 'd')});
shows(q{state = 'active' AND lag BETWEEN clock_timestamp() - since + '0.5 s' AND '1 hour'}, 'until the subscription runs, with a clock that is behind');
sql('UPDATE gate SET refused = NULL');
shows(q{lag = '0' AND position = 202}, 'it catches up');
is(is_late(), 0, 'and the warning ends');
ok(wait_until(30, sub { publish('s.a'); sql('SELECT rate > 0 FROM outbox.subscriptions') eq 't' }), 'handled messages make a rate');
ok(handled($nats->info('S')->{messages}), 'all are handled');

# --- the handler hangs
my $holder = $node->background_psql('postgres');
$holder->query_safe('BEGIN; LOCK effects IN SHARE MODE');
publish('s.a');
shows(q{lag BETWEEN '1 s' AND '1 hour' AND held = 1}, 'the lag grows while the handler hangs');
is(is_late(), 1, 'with a warning');
$holder->quit;
shows(q{lag = '0'}, 'until it goes on');

# --- no connection
$nats->stop;
shows(q{state = 'not connected' AND lag IS NULL}, 'without a connection, nobody knows whether messages wait');
like(as_role('watcher', 'SELECT outbox.report_html()'), qr/data-l="Lag"[^>]*>unknown</, 'which the report says');
($screen) = run_command([ "$bindir/outbox-top", '-i', '0.1', '-v', 'subscriptions', $node->connstr('postgres') ]);
like($screen, qr/^S\/d +not connected +- +0 /m, 'and outbox-top shows no lag');

check_no_crash($node);
done_testing();
