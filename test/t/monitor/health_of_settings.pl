# While an outbox.* line of the configuration is invalid, health() is critical and names
# it, the work that depends on it waits, and the application's transactions go on.
use strict;
use warnings;

use OutboxHealth;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "include_if_exists 'more.conf'");
use_node($node, $db);
my $more = $node->data_dir . '/more.conf';

sub invalid { return sql(q{SELECT detail FROM outbox.health() WHERE reason = 'invalid_setting' AND verdict = 'critical'}) }
sub enqueue { return sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')}) }
sub pending { return sql(q{SELECT count(*) FROM outbox.events WHERE publish_state <> 'published'}) }

sub write_lines
{
	my @lines = @_;

	unlink($more);
	append_to_file($more, join('', map { "$_\n" } @lines));
	return;
}

sub load_lines
{
	my @lines = @_;

	write_lines(@lines);
	$node->reload;
	return;
}

sub purge_is_refused
{
	my ($name) = @_;

	return is((sqlstates($node, $db, q{SELECT outbox.purge(older_than => '0')}))[0][0], 'F0000', "$name: purge() is refused");
}

create_health_waits($node, $db);
sql(q{CREATE TABLE handled (id uuid);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.handled VALUES (m.event_id)'});
enqueue();
ok(wait_published($node, $db, 1), 'an event is published');
sql(q{SELECT outbox.subscribe('OUTBOX', 'app', 'handle')});
sql(q{SELECT outbox.purge(older_than => '1 hour')});    # This closes the range and keeps it.
healthy('at first');

# ------------------------------------------------------------- every setting

my @names = split(/\n/, sql(q{SELECT name FROM pg_settings WHERE name LIKE 'outbox.%' ORDER BY 1}));
my $bad = "S3cret \x01" . 'x' x 600;
my @refusals = sqlstates($node, $db, map { "SET $_ = '$bad'" } @names);
my @checked = @names[ grep { $refusals[$_][0] ne '00000' } 0 .. $#names ];

cmp_ok(scalar(@checked), '>', 25, 'most settings refuse the value');
foreach my $case (
	[ 'has an invalid value', \@checked, sub { "$_[0] = '$bad'" } ],
	[ 'is not a setting', [ map { "${_}x" } @names ], sub { "$_[0] = 'S3cret'" } ])
{
	my ($complaint, $which, $line) = @$case;

	load_lines(map { $line->($_) } @$which);
	reason('critical', 'invalid_setting', $complaint);
	my $said = invalid();
	is_deeply([ grep { $said !~ /^\Q$which->[$_] $complaint (more.conf, line @{[$_ + 1]})\E/m } 0 .. $#$which ], [], "health() names each line that $complaint");
	unlike(sql('SELECT h::text FROM outbox.health() h UNION ALL SELECT s::text FROM outbox.status() s'), qr/S3cret/, 'no value is shown');
	purge_is_refused($complaint);
}

load_lines();
healthy('the lines are removed');

# PostgreSQL loads nothing from files with a syntax error.
load_lines('', 'outbox.login_file = S3cret words');
reason('critical', 'invalid_setting', '^outbox.. lines cannot be loaded .*more.conf, line 2.; stopped: removal\Z');
unlike(invalid(), qr/S3cret/, 'the line with a syntax error is not shown');
purge_is_refused('a syntax error');
load_lines();
healthy('all lines corrected');

# ------------------------------------------------------------------- removal

write_lines("outbox.retention = '30 days'");
$node->restart;
sql(q{INSERT INTO outbox.inbox (consumer, event_id, accepted_at) VALUES ('old', gen_random_uuid(), now() - interval '1 year')});
like(invalid(), qr/^outbox\.retention has an invalid value \(more\.conf, line 1\); stopped: removal$/, 'a line that is invalid at the start');
enqueue();
ok(wait_published($node, $db, 2), 'publishing does not depend on it');
purge_is_refused('at the start');
write_lines("outbox.retention = '30d'");
like(invalid(), qr/^outbox\.retention has an invalid value/, 'a correction counts only after a reload');
purge_is_refused('before the reload');

load_lines('outbox.retention = 0', "outbox.archive_url = 'clickhouse://u:S3cret\@h/t'");
reason('critical', 'invalid_setting', '^outbox.archive_url');
sql(q{SELECT outbox.note_inbox(true)});
ok(never_within(2, sub { sql(q{SELECT (SELECT count(*) FROM outbox.events), count(*) FROM outbox.inbox WHERE consumer = 'old'}) ne '2|1' }),
	'neither events nor entries of the inbox are removed');
load_lines();
ok(wait_for_query($node, $db, q{SELECT count(*) = 0 FROM outbox.inbox WHERE consumer = 'old'}), 'the inbox is swept after the correction');

load_lines("outbox.retention = 'long'", "outbox.retention = '30d'", "work_mem = 'much'", "outbox.archive_url = 'http://127.0.0.1:1/db/events/'");
healthy('an overridden line, a bad value of the server, and a trailing slash');
ok(wait_for_query($node, $db, 'SHOW outbox.archive_url', expected => 'http://127.0.0.1:1/db/events/'), 'the URL is in force');
load_lines("outbox.retention = '90d'", 'no_such_setting = 1');
reason('critical', 'invalid_setting', 'cannot be loaded .*more.conf, line 2');
purge_is_refused('a change that was not loaded');

# --------------------------------------------------------------- connections

load_lines("outbox.nats_url = 'u:S3cret\@127.0.0.1:1'");
ok(wait_state($node, $db, 'invalid setting'), 'the relay does not go on with the previous URL');
ok(wait_for_query($node, $db, q{SELECT state = 'not connected' AND last_error ~ 'outbox.nats_url has an invalid' FROM outbox.subscriptions}),
	'nor does the subscription');
enqueue();
sql(q{SELECT outbox.replay(target_stream => 'OUTBOX')});
ok(never_within(1, sub { pending() != 1 || sql('SELECT state FROM outbox.replays') ne 'queued' }), 'enqueue() works; the event and a replay wait');
load_lines();
ok(wait_published($node, $db, 3), 'the event is published after the correction');
ok(wait_for_query($node, $db, q{SELECT state = 'done' FROM outbox.replays}), 'the replay is done');
ok(wait_for_query($node, $db, 'SELECT count(*) = 3 FROM handled'), 'the subscription goes on');

$node->append_conf('postgresql.auto.conf', "outbox.envelop = 'bare'");
$node->reload;
reason('critical', 'invalid_setting', 'outbox.envelop is not a setting .postgresql.auto.conf.*perhaps outbox.envelope');
ok(wait_state($node, $db, 'invalid setting'), 'nothing is published in the default envelope');
is((sqlstates($node, $db, 'SELECT outbox.claim()'))[0][0], 'F0000', 'or claimed');
$node->adjust_conf('postgresql.auto.conf', 'outbox.envelop', undef);

# ------------------------------- the command line, ALTER DATABASE, ALTER ROLE

# Without the library, PostgreSQL stores any value.
write_lines("shared_preload_libraries = ''");
$node->restart;
sql(q{ALTER DATABASE postgres SET outbox.stream = 'a b'; CREATE ROLE app; ALTER ROLE app SET outbox.max_pending = 'many'});
write_lines();
$node->stop;
command_ok([ 'pg_ctl', '-D', $node->data_dir, '-l', $node->logfile, '-o', '-c outbox.dead_letter_retention=never', 'start' ], 'a start with an option');
$node->_update_pid(1);
like(invalid(), qr/^outbox\.dead_letter_retention .*command line.*\noutbox\.max_pending .*ALTER ROLE app.*\noutbox\.stream .*ALTER DATABASE/, 'all three are named');
ok(wait_state($node, $db, 'invalid setting'), 'nothing is published to the default stream');
sql('ALTER DATABASE postgres RESET outbox.stream');
ok(wait_state($node, $db, 'active'), 'the relay starts after the correction');

check_no_crash($node);
done_testing();
