# With the default max_worker_processes, twenty databases share the workers: all
# publish and are cleaned, copies hold none, and a relay that has given its worker
# back returns for every kind of work.

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 4000);
$nats->tool('create', 'IN', 'in.>');
my $node = new_cluster('main', nats => $nats, create_extension => 0, extra => <<'CONF');
jit = off
log_statement = none
shared_buffers = 64MB
outbox.stream_create = off
outbox.poison_policy = skip
CONF
use_node($node);
my @apps = map { "app$_" } 1 .. 20;
my $enqueue = q{SELECT outbox.enqueue_text('order', '1', 'placed', 'x')};

sub in_each
{
	my ($query, @databases) = @_;

	return sql_in('postgres', join('', map { "\\connect $_\n$query;\n" } @databases));
}

sub published { my ($db, $count) = @_; return wait_published($node, $db, $count, timeout => 30) }

sub relays_in
{
	my ($pattern, $condition) = @_;

	return wait_for_query($node, 'postgres',
		"SELECT count(*) $condition FROM pg_stat_activity WHERE backend_type = 'outbox relay' AND datname ~ '$pattern'", timeout => 30);
}

# Gives the other databases work until this one's relay has given its worker back.
my $next = 0;

sub push_out
{
	my ($db) = @_;

	wait_until(30, sub {
		in_each($enqueue, grep { $_ ne $db } map { $apps[ $next++ % @apps ] } 1 .. 7);
		return sql_in($db, 'SELECT state FROM outbox.status() WHERE database = current_database()') eq 'idle';
	}) or die "the relay of $db keeps its worker";
	return;
}

# ------------------------------------------------------------------- copies

sql_in('postgres', 'CREATE DATABASE app1');
sql_in('app1', 'CREATE EXTENSION outbox');
sql_in('postgres', join('', map { "CREATE DATABASE $_ TEMPLATE app1;" } @apps[ 1 .. $#apps ]));
sql_in('app1', $enqueue);
ok(published('app1', 1), 'the original publishes beside its copies');
ok(wait_for_query($node, 'app1', q{SELECT count(*) = 19 FROM outbox.status() WHERE state = 'not armed' AND pid IS NULL}, timeout => 30),
	'each copy is not armed, and has no relay');
ok(relays_in('app', '= 1'), 'only the original holds a worker');
ok(wait_for_query($node, 'app2', q{SELECT string_agg(reason, ' ') FROM outbox.health()}, expected => 'not_armed'), 'health() of a copy says why');
my $mark = log_mark($node);
in_each("BEGIN; $enqueue; ROLLBACK; $enqueue", @apps[ 1 .. $#apps ]);
is(scalar(log_lines($node, $mark, qr/publishes nothing/)), 0, 'events in a copy start no relay');

# --------------------------------------------------------- twenty databases

in_each('SELECT outbox.arm()', @apps[ 1 .. $#apps ]);
in_each($enqueue, @apps);
is_deeply([ grep { !published($_, 2) } @apps ], [], 'twenty databases publish');
ok(wait_for_query($node, 'app1', q{SELECT bool_and(state IN ('active', 'idle')) FROM outbox.status()}, timeout => 30),
	'then they are idle');

# ------------------------------------------------------- what brings a relay back

push_out('app1');
ok(wait_for_query($node, 'app1', q{SELECT bool_and(verdict = 'ok') FROM outbox.health()}), 'a database without a relay and without work is healthy');
is(sql_in('app1', q{SELECT outbox.flush('60 s')}), 't', 'flush() brings the relay back');

sub fate
{
	my ($id, $state) = @_;

	return wait_for_query($node, 'app1', "SELECT publish_state = '$state' FROM outbox.events WHERE aggregate_id = '$id'", timeout => 30);
}

my $session = $node->background_psql('app1');
$session->query_safe(q{BEGIN; SELECT outbox.enqueue_text('order', 'open', 'placed', 'x')});
sql_in('app1', "$enqueue");
push_out('app1');
$session->query_safe('COMMIT');
$session->quit;
ok(fate('open', 'published'), 'so does the commit of a transaction that was open when it left');

sql_in('app1', q{BEGIN; SELECT outbox.enqueue_text('order', 'prepared', 'placed', 'x'); PREPARE TRANSACTION 'p'});
push_out('app1');
sql_in('app1', q{COMMIT PREPARED 'p'});
ok(fate('prepared', 'published'), '... and COMMIT PREPARED');

sql_in('app1', q{SELECT outbox.pause('held'); SELECT outbox.enqueue_text('held', 'paused', 'placed', 'x')});
push_out('app1');
sql_in('app1', q{SELECT outbox.resume('held')});
ok(fate('paused', 'published'), '... and resume()');

sql_in('app1', q{SELECT outbox.enqueue_text('order', 'large', 'placed', repeat('x', 5000))});
ok(fate('large', 'failed'), 'an event is a dead letter');
push_out('app1');
$nats->api('STREAM.UPDATE.OUTBOX', '{"name":"OUTBOX","subjects":["outbox.>"],"max_msg_size":-1,"storage":"file"}');
sql_in('app1', q{SELECT outbox.redrive(event_id) FROM outbox.events WHERE aggregate_id = 'large'});
ok(fate('large', 'published'), '... and redrive() brings the relay back');

sql_in('app1', q{SELECT outbox.enqueue_text('order', 'later', 'placed', 'x', not_before => now() + interval '2 s')});
push_out('app1');
ok(fate('later', 'published'), '... and not_before');

alter_system($node, 'outbox.workers = 0');
relays_in('app', '= 0') or die 'the relays stay';
sql_in('app1', q{
	SET outbox.retry_base_delay = '4s';
	SELECT outbox.enqueue_text('order', 'retried', 'placed', 'x');
	SELECT outbox.fail(position, 'not now') FROM outbox.claim(1, '60 s')});
alter_system($node, 'outbox.workers = 1');
push_out('app1');
ok(fate('retried', 'published'), '... and the time of a retry');

# ------------------------------------------------------------ busy databases

my @busy = map { $node->background_psql($_) } @apps[ 0 .. 6 ];
$_->query_until(qr/begins/, "\\echo begins\nDO \$\$ BEGIN LOOP PERFORM outbox.enqueue_text('busy', '1', 'e', 'x'); COMMIT; PERFORM pg_sleep(0.02); END LOOP; END \$\$;\n")
  foreach @busy;
is_deeply([ grep { !wait_for_query($node, $_, q{SELECT count(*) > 0 FROM outbox.events WHERE aggregate_type = 'busy' AND publish_state = 'published'}, timeout => 30) } @apps[ 0 .. 6 ] ],
	[], 'more busy databases than workers take turns');
is(sql_in('app20', "$enqueue; SELECT outbox.flush('60 s')") =~ /t$/, 1, 'another database gets its turn');
is(($node->psql('app20', q{SELECT outbox.purge(older_than => '0')}))[2], '', 'purge() gets a worker');
sql_in('postgres', q{SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE query LIKE 'DO %'});
$_->{run}->kill_kill foreach @busy;
is_deeply([ grep { !published($_) } @apps ], [], 'nothing is left pending');
my @messages = $nats->dump('OUTBOX');
is_deeply([ map { stream_differences($nats, 'OUTBOX', $node, $_, messages => \@messages) } @apps[ 0 .. 6 ] ], [], 'the stream has each event once');
is_deeply([ map { my $db = $_; check_order($nats, 'OUTBOX', [ grep { $_->{headers}{'ce-source'} eq "/outbox/$db" } @messages ]) } @apps ], [], '... and in order');

# ------------------------------------------------------------------ retention

alter_system($node, q{outbox.retention = '1s'});
is_deeply([ grep { !wait_for_query($node, $_, 'SELECT count(*) = 0 FROM outbox.events') } @apps ], [], 'all twenty are cleaned');
alter_system($node, q{outbox.retention = '1d'});

# -------------------------------------------------------------- subscriptions

sql_in('app1', q{
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.subscribe('IN', 'd' || i, 'public.handle') FROM generate_series(1, 6) i});
ok(wait_for_query($node, 'app1', q{SELECT count(pid) = 5 FROM outbox.subscriptions}), 'subscriptions get the workers of idle relays, except the last');
ok(wait_for_query($node, 'app1', q{SELECT bool_or(verdict = 'warning' AND reason = 'waits_for_worker' AND detail ~ 'subscription') FROM outbox.health()}),
	'health() names the one that waits');
in_each($enqueue, @apps[ 0 .. 3 ]);
is_deeply([ grep { !published($_) } @apps[ 0 .. 3 ] ], [], 'the databases publish through the last worker');

check_no_crash($node);
done_testing();
