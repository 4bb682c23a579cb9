# A configuration file has no effect before it is loaded: an invalid line stops nothing,
# and its correction releases nothing. That holds after a crash and a promotion, too.
use strict;
use warnings;

use OutboxHealth;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, allows_streaming => 1,
	extra => "include_if_exists 'more.conf'\nmax_worker_processes = 16\nrestart_after_crash = on");
use_node($node, $db);
my $invalid = "outbox.ack_timeout = '5 sec'";
my $events = 0;

sub findings { return sql(q{SELECT detail FROM outbox.health() WHERE reason = 'invalid_setting'}) }
sub purge_state { return (sqlstates($node, $db, q{SELECT outbox.purge(older_than => '1 hour')}))[0][0] }

sub write_lines
{
	my @lines = @_;

	unlink($node->data_dir . '/more.conf');
	append_to_file($node->data_dir . '/more.conf', join('', map { "$_\n" } @lines));
	return;
}

sub relays_are
{
	my ($count) = @_;

	wait_for_query($node, $db, "SELECT count(*) = $count FROM pg_stat_activity WHERE backend_type = 'outbox relay' AND datname = '$db'")
	  or die "there are not $count relays";
	return;
}

sub crash
{
	my $pid = sql(q{SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'});

	kill('KILL', $pid);
	wait_for_query($node, $db, "SELECT pid <> $pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'") or die 'no restart';
	wait_for_query($node, $db, 'SELECT NOT pg_is_in_recovery()') or die 'no recovery';
	return;
}

sub everything_works
{
	my ($name) = @_;

	is(findings(), '', "$name: health() reports no setting") or return;
	sql(q{SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE backend_type IN ('outbox relay', 'outbox consumer');
		SELECT outbox.enqueue('order', '1', 'placed', '{}')});
	ok(wait_published($node, $db, ++$events), "$name: a new relay publishes");
	ok(wait_for_query($node, $db, "SELECT count(*) = $events FROM handled"), "$name: a new consumer handles the event");
	is(purge_state(), '00000', "$name: purge() works");
	return;
}

create_health_waits($node, $db);
sql(q{CREATE TABLE handled (id uuid);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.handled VALUES (m.event_id)';
	SELECT outbox.enqueue('order', '1', 'placed', '{}')});
wait_published($node, $db, ++$events) or die 'nothing is published';
sql(q{SELECT outbox.subscribe('OUTBOX', 'app', 'handle')});

# ------------------------------------------------------ edits without a reload

$node->append_conf('postgresql.conf', $invalid);
$node->append_conf('postgresql.auto.conf', "outbox.nats_urll = 'x'");
everything_works('invalid lines');
$node->adjust_conf('postgresql.conf', 'outbox.ack_timeout', undef);
$node->adjust_conf('postgresql.auto.conf', 'outbox.nats_urll', undef);
write_lines('outbox.nats_url = two words');
everything_works('a syntax error in an included file');

# The second relay shows that the launcher has loaded the file.
my $idle = $node->background_psql($db);
write_lines('outbox.workers = 2', 'outbox.max_databases = 7');
$node->reload;
relays_are(2);
is(findings(), '', 'a value that needs a restart is not invalid');
write_lines('outbox.workers = 2', $invalid);
is($idle->query_safe(q{SELECT count(*) FROM outbox.health() WHERE reason = 'invalid_setting'}),
	0, 'a session that was idle during the reload reports no later edit');
$idle->quit;
crash();
everything_works('an invalid line and a crash');

# ------------------------------------------------ a correction without a reload

write_lines("outbox.retention = '30 days'");
$node->reload;
relays_are(1);
reason('critical', 'invalid_setting', 'outbox.retention');
write_lines();
is(purge_state(), 'F0000', 'a correction releases nothing before the reload');
crash();
like(findings(), qr/outbox\.retention/, 'the line is still reported after a crash');
is(purge_state(), 'F0000', 'and retention is still held');

# PostgreSQL applies nothing from these files, so the correction is not in force either.
write_lines("outbox.retention = '30d'", 'work_mem = two words');
$node->reload;
reason('critical', 'invalid_setting', 'more.conf, line 2');
like(findings(), qr/outbox\.retention/, 'a refused reload corrects nothing');
write_lines("outbox.retention = '30d'");
$node->reload;
healthy('after the reload');

# ------------------------------------------------------------------- a standby

$node->backup('base');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($node, 'base', has_streaming => 1);
$standby->start;
$node->stop;
$node = $standby;
use_node($node, $db);

write_lines("outbox.retention = '40d'", "outbox.stream = 'S3cret words'");
$node->reload;
wait_for_query($node, $db, 'SHOW outbox.retention', expected => '40d') or die 'no reload';
my (undef, $said, $notices) = $node->psql($db, 'SET client_min_messages = debug5; SELECT detail FROM outbox.health()');
like($said, qr/outbox\.stream/, 'a standby reports a line that it has loaded');
unlike($said . $notices, qr/S3cret/, 'not even debug messages show its value');

write_lines("outbox.retention = '50d'");
$node->reload;
wait_for_query($node, $db, 'SHOW outbox.retention', expected => '50d') or die 'no reload';
is(findings(), '', 'and its correction');
write_lines($invalid);
is(findings(), '', 'a standby reports no line that it has not loaded');
$node->promote;
everything_works('an invalid line and a promotion');

done_testing();
