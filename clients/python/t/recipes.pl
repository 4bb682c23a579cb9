# The recipes of docs/libraries.md work as printed, through NATS and on three replicas, although replicas are killed
# during their handlers: no more exports run at once than the limit, and each tick happens once.

use strict;
use warnings;

use IPC::Run;
use OutboxDocs qw(:DEFAULT library_set_up);
use OutboxPython;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_python();

my ($bin) = python_bins();
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats,
	extra => "listen_addresses = '127.0.0.1'\nmax_connections = 100\n" . library_set_up()->{settings});
my $project = PostgreSQL::Test::Utils::tempdir('project');
my @blocks = map { $_->{text} } blocks('docs/libraries.md');
my ($arguments) = page_text('docs/libraries.md') =~ /`pg-outbox (exports:[^`]*)`/;
my ($limit, $exports) = (3, 12);
my (%replica_of, @logs);

# A run is recorded outside its handler's transaction, and an effect inside. All but the first tick wait for the gate.
append_to_file("$project/work.py", <<'PYTHON');
import os, time
import psycopg

def run(kind, waits):
    with psycopg.connect(autocommit=True) as own:
        start = "INSERT INTO runs (kind, pid, waits) VALUES (%s, %s, %s) RETURNING id"
        (run_id,) = own.execute(start, [kind, os.getpid(), waits]).fetchone()
        while waits and not own.execute("SELECT FROM gate").rowcount:
            time.sleep(0.05)
        time.sleep(0.2)
        own.execute("UPDATE runs SET ended = clock_timestamp() WHERE id = %s", [run_id])

def export(connection, name):
    connection.execute("INSERT INTO exported VALUES (%s)", [name])
    run("export", True)

def refresh(connection, due):
    connection.execute("INSERT INTO ticks VALUES (%s)", [due])
    run("tick", connection.execute("TABLE ticks").rowcount > 1)
PYTHON

sub sql { my ($query) = @_; return $node->safe_psql('postgres', $query) }

sub logs { return join('', map { slurp_file($_) } @logs) }

sub soon { my ($query, $name) = @_; return ok(wait_for_query($node, 'postgres', $query), $name) || diag(logs()) }

# Returns once both workers run. Before that, the replica takes no messages, and SIGTERM would kill it.
sub start_replica
{
	my @environment = ('PGHOST=127.0.0.1', 'PGPORT=' . $node->port, 'PGUSER=app', 'PGDATABASE=postgres');
	my @command = (qw(setpriv --pdeathsig KILL env -C), $project, @environment, "$bin/python", qw(-m pg_outbox));
	my $log = "$project/replica" . @logs . '.log';
	my $replica = IPC::Run::start([ @command, split(' ', $arguments) ], '<', \'', '>', $log, '2>&1');

	push @logs, $log;
	ok(wait_until(60, sub { slurp_file($log) =~ /has started.*has started/s }), 'a replica starts') or diag(logs());
	$replica_of{ $replica->{KIDS}[0]{PID} } = $replica;
	return;
}

# The runs of a replica count until just before its kill, because their locks can be free right after it.
sub replace_replica
{
	my ($pid) = @_;
	my $replica = delete $replica_of{$pid};
	my $before = sql('SELECT clock_timestamp()');

	$replica->signal('KILL');
	$replica->finish;
	sql("UPDATE runs SET ended = greatest(began, '$before'), killed = true WHERE pid = $pid AND ended IS NULL");
	start_replica();
	return;
}

sql(<<'SQL');
CREATE EXTENSION IF NOT EXISTS outbox;
CREATE ROLE app LOGIN;
SELECT outbox.grant_producer('app'), outbox.grant_consumer('app');
GRANT CREATE ON SCHEMA public TO app;
SET ROLE app;
CREATE TABLE runs (id serial, kind text, pid integer, waits boolean, killed boolean,
    began timestamptz DEFAULT clock_timestamp(), ended timestamptz);
CREATE TABLE gate ();
CREATE TABLE exported (name integer);
CREATE TABLE ticks (due timestamptz);
SQL
append_to_file("$project/$_->[0]", $_->[1]) foreach map { /\A# ((?:exports|clock)\.py)\n/ ? [ $1, $_ ] : () } @blocks;
sql($_) foreach grep { /subscribe_queue\('SHOP', '(?:exports|clock)'/ } @blocks;
sql("SELECT outbox.enqueue('export', n, 'requested', '{}') FROM generate_series(1, $exports) AS n");
start_replica() foreach 1 .. 3;

my $waiting = 'FROM runs WHERE waits AND ended IS NULL';
my $is_full = "SELECT count(*) = $limit $waiting AND kind = 'export'";

soon($is_full, 'the limit is reached');
soon("SELECT count(*) = $exports - $limit FROM outbox.failing_messages WHERE last_error IS NULL",
	'the other exports are snoozed');
soon("SELECT count(*) = 1 $waiting AND kind = 'tick'", 'the second tick is being handled');

# If the tick's replica also runs an export, one kill hits both.
replace_replica(sql("SELECT pid $waiting AND kind = 'tick'"));
replace_replica(sql("SELECT min(pid) $waiting AND kind = 'export'"))
  if !sql("SELECT count(*) FROM runs WHERE killed AND kind = 'export'");
soon($is_full, 'after a kill, other exports get the places');
sql('INSERT INTO gate DEFAULT VALUES');
soon("SELECT count(*) >= $exports FROM exported", 'all exports are done');
soon('SELECT count(*) >= 4 FROM ticks', 'the ticks go on');

# As after a restore, the inbox has forgotten the first tick, which comes again. Its effect is gone too.
sql(<<'SQL');
BEGIN;
DELETE FROM ticks WHERE due = (SELECT min(due) FROM ticks);
DELETE FROM outbox.inbox;
SELECT outbox.put_message('clock', aggregate_type, aggregate_id, event_type, payload, event_id)
FROM (SELECT * FROM outbox.events WHERE event_type = 'tick' ORDER BY position LIMIT 1) AS first;
COMMIT;
SQL
soon("SELECT min(due) = (SELECT min((payload ->> 'due')::timestamptz) FROM outbox.events) FROM ticks",
	'a tick is repeated');
$_->signal('TERM') foreach values %replica_of;
foreach my $replica (values %replica_of)
{
	$replica->finish;
	is(($replica->full_results)[0], 0, 'a replica stops');
}

is(sql('SELECT DISTINCT kind FROM runs WHERE killed ORDER BY 1'), "export\ntick", 'both kinds of handlers were killed');
is(sql(<<'SQL'), $limit, 'no more exports ran at once than the limit');
SELECT max((SELECT count(*) FROM runs o WHERE o.kind = r.kind AND r.began BETWEEN o.began AND o.ended))
FROM runs r WHERE kind = 'export'
SQL
is(sql('SELECT name FROM exported ORDER BY name'), join("\n", 1 .. $exports), 'each export has one effect');
is(sql(<<'SQL'), '00:00:05', 'each tick has happened once, and none is missing');
SELECT DISTINCT gap FROM (SELECT due - lag(due) OVER (ORDER BY due) FROM ticks) AS t (gap) WHERE gap IS NOT NULL
SQL
is(sql("SELECT count(*) - (SELECT count(*) FROM ticks) FROM outbox.events WHERE event_type = 'tick'"),
	1, 'there is one chain, with one next tick');
is(sql("SELECT count(*) FROM outbox.events WHERE event_type = 'tick' AND published_at < not_before"),
	0, 'no tick is early');
unlike(logs(), qr/Traceback|ERROR|WARNING/, 'no replica has logged a failure');
check_no_crash($node);
done_testing();
