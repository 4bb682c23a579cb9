# outbox.listen() and its notifications, with listeners that work, that cannot listen, and that are stuck.
use strict;
use warnings;

use OutboxExamples qw(find_pooler start_pooler);
use OutboxListener;
use OutboxPsql;
use OutboxQueue;
use OutboxTest;
use PostgreSQL::Test::Utils qw(slurp_file);
use Test::More;

plan skip_all => 'no PgBouncer (Debian: pgbouncer)' if !find_pooler();

my $nats = OutboxNats->start;
my $node = queue_server(nats => $nats, allows_streaming => 1, extra => <<'CONF');
listen_addresses = '127.0.0.1'
max_connections = 40
max_prepared_transactions = 0
autovacuum = off
log_statement = none
CONF
my $TIMEOUTS = q{'idle_session_timeout', 'idle_in_transaction_session_timeout', 'tcp_user_timeout'};
my $events = 0;

sub session { my ($user) = @_; return OutboxListener->new(port => $node->port, user => $user // 'app') }

sub becomes { my ($query, $name) = @_; return ok(wait_for_query($node, 'postgres', $query), $name) }

# The numbers of a session's channels, advisory locks and timeouts.
sub traces_in
{
	my ($session) = @_;

	return $session->query(qq{SELECT concat_ws(' ', (SELECT count(*) FROM pg_listening_channels()),
		(SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()),
		(SELECT count(*) FROM pg_settings WHERE name IN ($TIMEOUTS) AND setting <> '0'))});
}

# A slow machine must not let the timeouts end a listener. The one that is named is shortened instead.
sub listen_with
{
	my ($session, $timeout) = @_;
	my $channel = $session->listen_to('billing');

	$session->query(qq{SELECT set_config(name, CASE name WHEN '$timeout' THEN setting::int / 30 ELSE 0 END::text, false)
		FROM pg_settings WHERE name IN ($TIMEOUTS)});
	return $channel;
}

# Sends an event through the stream, and returns whether the queue has stored it.
sub fills
{
	my $name = 'a/' . ++$events;

	sql(qq{SELECT outbox.enqueue('order', 'a', '$events', '{}', event_id => id_of('$name'))});
	return wait_for_query($node, 'postgres',
		"SELECT count(*) = 1 FROM outbox.queued_message WHERE event_id = id_of('$name')");
}

# The filler has had its turn to notify of the first event once it has stored the second.
sub fills_twice { return fills() && fills() }

sub has_ended
{
	my ($session) = @_;

	return wait_for_query($node, 'postgres', 'SELECT count(*) = 0 FROM pg_stat_activity WHERE pid = ' . $session->pid);
}

prepare_queue($node);
sql(q{ALTER ROLE app LOGIN; CREATE ROLE stranger LOGIN;
	CREATE ROLE other LOGIN; SELECT outbox.grant_consumer('other')});
enqueue('first/1');
new_queue();

# ------------------------------------------------------------------- listening

my $listener = session();
my $channel = listen_with($listener, 'none');

fills();
ok(wait_until(30, sub { $listener->heard =~ /\Q$channel/ }), 'a listener hears of a message from the stream');
new_queue(q{max_attempts => 3});
fills();
ok(wait_until(30, sub { $listener->heard =~ /\Q$channel/ }), 'also after the queue was dropped and created again');

app(q{SELECT outbox.subscribe_queue('OUTBOX', 'shipping', subject => 'outbox.none.>')});
my $second = session();
my $second_channel = $second->listen_to('shipping');
my $put = q{SELECT outbox.put_message('shipping', 'order', 'b', '1', '{}')};

app("BEGIN; $put; ROLLBACK");
is($second->heard, '', 'a message that is rolled back is not announced');
app($put);
is($second->heard, $second_channel, 'put_message() notifies');
unlike($listener->heard, qr/\Q$second_channel/, "but not another queue's listeners");
$second->listen_to('shipping') foreach 1 .. 3;
is(traces_in($second), '1 1 3', 'repeated calls leave one channel, one lock and the timeouts');
is(sql(q{SET lock_timeout = '10s'; SELECT outbox.unsubscribe('OUTBOX', 'shipping', forget => true); SELECT 'dropped'}),
	"\ndropped", 'a listener holds up no call that waits for handlers');
is($second->listen_to('shipping'), '42704', 'a queue that is gone is an error');
is(join(' ', map { $second->query("SELECT outbox.listen($_)") } q{NULL, 1}, q{'billing', NULL}),
	'22004 22004', 'so are null arguments');
is(join(' ', map { session($_)->listen_to('billing') } qw(other stranger)), '42501 42501',
	'and roles without the right');
undef $second;

drain();
sql('TRUNCATE effects');
my $handled = $events;

becomes(q{SELECT bool_and(verdict = 'ok') FROM outbox.health()}, 'an idle listener is no finding of health()');

# The session keeps its channel, but no longer counts as a listener.
$listener->query('SELECT pg_advisory_unlock_all()');
fills();
$listener->heard;
fills_twice();
is($listener->heard, '', 'the filler does not notify while nobody listens');

$listener = session();
$listener->query('BEGIN');
$listener->listen_to('billing');
$listener->query('ROLLBACK');
like(traces_in($listener), qr/^0 \d 0$/, 'a call that is rolled back leaves no channel and no timeout');
is(listen_with($listener, 'none'), $channel, 'and the session can call again');

# -------------------------------------------------------------- calls that decline

my $declined = session();

is($declined->query(q{SELECT outbox.listen('billing', 4294967295)}), 'null', 'an unsigned pid of a pooler is in range');

my $pooler = start_pooler($node, 'postgres', 'app', { pool_size => 1, auth_type => 'trust' });
my $pooled = OutboxListener->new(port => $pooler, user => 'app');

is($pooled->listen_to('billing'), 'null', 'behind PgBouncer the result is null');
is(traces_in($pooled), '0 0 0', 'and nothing stays in the shared session');

$node->backup('base');
my $standby = OutboxCluster->new('standby');

$standby->init_from_backup($node, 'base', has_streaming => 1);
$standby->start;
my $on_standby = OutboxListener->new(port => $standby->port, user => 'app');

is($on_standby->listen_to('billing') . ' ' . traces_in($on_standby), 'null 0 0 0', 'the same holds on a standby');
$standby->stop('immediate');

# A tenth of the real queue of notifications is 800 MB. The planner inlines a body of SQL, once the plans are invalid.
sub define_usage
{
	my ($body) = @_;

	return sql("CREATE OR REPLACE FUNCTION pg_catalog.pg_notification_queue_usage() RETURNS float8 VOLATILE $body;
		ALTER FUNCTION outbox.may_notify VOLATILE");
}

define_usage('LANGUAGE sql RETURN 0.1');
is($declined->listen_to('billing') . ' ' . traces_in($declined), 'null 0 0 0', 'and while notifications pile up');
$listener->heard;
put('b/1');
fills_twice();
is($listener->heard, '', 'then the queue is filled without any');
define_usage(q{LANGUAGE internal AS 'pg_notification_queue_usage'});
undef $listener;

# ------------------------------------------------- listeners that stop reading

# It sends more than the sockets can hold, so that the server blocks while it has a snapshot.
sub flood_channel
{
	sql("SELECT count(pg_notify('$channel', rpad(i::text, 7000))) FROM generate_series(1, 1500) i");
	return;
}

sub vacuum_removes_rows
{
	sql('CREATE TABLE dead AS SELECT 1 AS n; DELETE FROM dead');
	sql('VACUUM dead');
	return sql(q{SELECT pg_relation_size('dead') = 0; DROP TABLE dead}) eq 't';
}

my ($stuck, $bystander) = (session(), session());

listen_with($stuck, 'none');
flood_channel();
becomes(q{SELECT wait_event = 'ClientWrite' FROM pg_stat_activity WHERE pid = } . $stuck->pid, 'a listener is stuck');
ok(fills_twice(), 'the queue is filled meanwhile');
$bystander->query('LISTEN news');
sql('NOTIFY news');
is($bystander->heard, 'news', "the application's own NOTIFY arrives");
ok(!vacuum_removes_rows(), 'without the timeouts, it would hold back VACUUM');
undef $stuck;

$stuck = session();
listen_with($stuck, 'tcp_user_timeout');
flood_channel();
ok(has_ended($stuck), 'the server ends a listener that it cannot send to');
ok(wait_until(30, \&vacuum_removes_rows), 'then VACUUM goes on');
becomes('SELECT pg_notification_queue_usage() < 0.0001', 'and its notifications are freed');

my ($silent, $in_transaction) = (session(), session());

listen_with($silent, 'idle_session_timeout');
listen_with($in_transaction, 'idle_in_transaction_session_timeout');
$in_transaction->query('BEGIN');
ok(has_ended($silent), 'it also ends one that has stopped calling');
ok(has_ended($in_transaction), 'and one that stays in a transaction');

# ------------------------------------------------------- a NOTIFY that fails

sub set_standby_names
{
	my ($names) = @_;

	sql("ALTER SYSTEM SET synchronous_standby_names = '$names'");
	$node->reload;
	return wait_for_query($node, 'postgres', "SELECT current_setting('synchronous_standby_names') = '$names'");
}

# A commit that waits for a standby keeps the lock of NOTIFY. Its frozen process keeps it after the wait, too.
sub freeze_a_notify
{
	my $session = OutboxPsql::session($node, user => 'postgres', database => 'postgres');
	my $waiting = q{SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query ~ 'NOTIFY news'};
	my $notify = 'INSERT INTO effects DEFAULT VALUES; NOTIFY news';
	my $frozen;

	set_standby_names('nobody');
	$session->start($notify);
	wait_until(30, sub {
		# A commit does not wait until the checkpointer has read the setting.
		if ($session->has_finished)
		{
			$session->finish;
			$session->start($notify);
		}
		return $frozen = sql($waiting);
	});
	kill('STOP', $frozen);
	set_standby_names('');
	return $frozen;
}

$listener = session();
listen_with($listener, 'none');
my $filler = q{SELECT pid FROM pg_stat_activity WHERE backend_type = 'outbox consumer'};
my $filler_pid = relay_node()->safe_psql('postgres', $filler);
my $frozen = freeze_a_notify();
my $is_filled = fills_twice();

kill('CONT', $frozen);
ok($is_filled, "the queue is filled while another session's NOTIFY holds up all others");
like(slurp_file(relay_node()->logfile), qr/could not notify the listeners of queue "billing": .*lock timeout/,
	'the log says why nobody is notified');
is(relay_node()->safe_psql('postgres', $filler), $filler_pid, 'and the worker lives on');
is(join(' ', drain() =~ m{\ba/(\d+)}g), join(' ', $handled + 1 .. $events),
	'polls have found all events, announced or not');
check_no_crash($node);

# ------------------------------------------------------- prepared transactions

$node->append_conf('postgresql.conf', 'max_prepared_transactions = 1');
$node->restart;
$listener = session();
listen_with($listener, 'none');
app(q{BEGIN; SELECT outbox.put_message('billing', 'order', 'p', '1', '{}'); PREPARE TRANSACTION 'put'});
app(q{COMMIT PREPARED 'put'});
is(receive(), 'p/1', 'a transaction with put_message() can be prepared beside a listener');

done_testing();
