# The exporter's queries for a database that has the kit, with the real exporter and a role that is only a monitor.

use strict;
use warnings;

use HTTP::Tiny;
use IPC::Run;
use OutboxDocs;
use OutboxNode;
use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'prometheus-postgres-exporter is not installed'
  unless grep { -x "$_/prometheus-postgres-exporter" } split(/:/, $ENV{PATH});

my $source = new_source('source');
my $dir = PostgreSQL::Test::Utils::tempdir_short();
my $port = PostgreSQL::Test::Cluster::get_free_port();

$source->safe_psql('postgres', 'CREATE ROLE monitor LOGIN');
my ($limit_waits) = page_text('docs/monitoring.md') =~ /`(ALTER ROLE monitor [^`]+)`/ or die 'not in the manual';
$source->safe_psql('postgres', $limit_waits);
source_sql($source, 'owner', q{SELECT outbox.grant_monitor('monitor')});
source_sql($source, 'app', q{SELECT outbox.enqueue('order', i::text, 'placed', '{}') FROM generate_series(1, 7) i});

local $ENV{DATA_SOURCE_NAME} = source_conninfo($source, 'monitor') . ' sslmode=disable';
my $exporter = IPC::Run::start(
	[ qw(setpriv --pdeathsig KILL prometheus-postgres-exporter --disable-default-metrics --disable-settings-metrics),
		"--web.listen-address=127.0.0.1:$port",
		'--extend.query-path=' . checkout() . '/monitoring/postgres-exporter-source.yml' ],
	'<', '/dev/null', '>', "$dir/exporter.log", '2>&1');

# Returns the values by the metrics' names. A reason of health() stands under its own name.
sub samples
{
	my $url = "http://127.0.0.1:$port/metrics";
	my $text;

	wait_until(60, sub { ($text = HTTP::Tiny->new->get($url)->{content}) =~ /^outbox_health/m })
	  or die slurp_file("$dir/exporter.log");
	return { $text =~ /^outbox_(?:source|health)_(?!reason)(\w+)\{.* (\S+)$/mg, $text =~ /reason="(\w+)".* (\d+)$/mg };
}

my $waiting = samples();
cmp_ok(delete $waiting->{oldest_unread_age_seconds}, '>', 0, 'without a sidecar, events age');
is_deeply($waiting, { status => 2, sidecar_silent => 1, unpublished_events => 7, unread_events => 7 },
	'they are counted, and the verdict is critical');

source_sql($source, 'owner', q{BEGIN; LOCK outbox.source_event; PREPARE TRANSACTION 'lock'});
is_deeply(samples(), { status => 2, tables_locked => 1 }, 'a scrape reports a locked table, and does not wait for it');
is($source->safe_psql('postgres', 'SELECT count(*) FROM pg_locks WHERE NOT granted'), 0,
	'it leaves no session waiting');
source_sql($source, 'owner', q{ROLLBACK PREPARED 'lock'});

my $nats = OutboxNats->start;
my $sidecar = OutboxSidecar->start('--source', source_conninfo($source), '--nats', $nats->url, '--data', "$dir/data");
my $calm = { status => 0, unpublished_events => 0, unread_events => 0, oldest_unread_age_seconds => 0 };

ok(wait_until(60, sub { eq_hash(samples(), $calm) }), 'with a sidecar, all figures return to 0');
unlike(slurp_file("$dir/exporter.log"), qr/error running query/i, 'no query has failed');
$exporter->kill_kill;
$sidecar->finish('TERM');

done_testing();
