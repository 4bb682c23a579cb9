# Pauses, dead letters, filters, outside relays, dumps, changes of routes and too many streams, in a database with routes.

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
jit = off
outbox.ack_timeout = 5min
outbox.lease_ttl = 10min
outbox.retry_base_delay = 20ms
outbox.retry_max_delay = 200ms
outbox.max_databases = 2
max_worker_processes = 24
CONF
my $db = 'postgres';
use_node($node, $db);

sub complaints { my ($query) = @_; return ($node->psql($db, "BEGIN; $query; ROLLBACK"))[2] }
sub enqueue { my ($type, $id, $event) = @_; return sql("SELECT outbox.enqueue('$type', '$id', '$event', '{}')") }
sub types { my ($stream) = @_; return join(' ', map { $_->{headers}{'ce-type'} } $nats->dump($stream)) }
sub published { my ($id) = @_; return wait_for_query($node, $db, "SELECT publish_state FROM outbox.events WHERE event_id = '$id'", expected => 'published') }

# The tool cannot update a stream that the relay has created with the features of a newer server.
$nats->tool('create', 'BILLING', 'billing.>');

# The aggregate "a" is in partition 0 of two, and "b" is in partition 1.
sql(q{SELECT outbox.route('invoice', 'BILLING', 'billing.{aggregate_id}.{event_type}'), outbox.route('order', 'ORDERS', partitions => 2)});

# ----------------------------------------------------------------------- pauses

sql(q{SELECT outbox.pause(subject => 'orders.0.>'), outbox.pause(aggregate_type => 'invoice')});
enqueue(@$_) foreach [qw(order a placed)], [qw(invoice x.y was.issued)];
ok(published(enqueue(qw(order b placed))) && published(enqueue(qw(user a joined))), 'streams that are not paused get their events');
is(sql(q{SELECT count(*) FROM outbox.events WHERE publish_state <> 'published'}), 2, 'while a paused partition and a paused route get none');
sql(q{SELECT outbox.resume(subject => 'orders.0.>'), outbox.resume(aggregate_type => 'invoice')});
ok(wait_published($node, $db, 4), 'until they are resumed');
is(types('ORDERS_0') . ' ' . types('BILLING'), 'placed was.issued', 'and each event is in its stream');

# ---------------------------------------------------------------------- filters

like(complaints(q{SELECT outbox.pause(subject => 'billing.*.was.paid')}), qr/template "billing\.\{aggregate_id\}.*"billing\.\*\.was%2Epaid"/s,
	'a filter is checked against the templates of routes');
like(complaints(q{SELECT outbox.pause(subject => 'billing.x.y.>')}), qr/Use the filter "billing\.x%2Ey\.>"/, 'with routed events as examples');
like(complaints(q{SELECT outbox.pause(subject => 'orders.1.order.a:b')}), qr/Use the filter "orders\.1\.order\.a%3Ab"/, 'also in a partition');
is(complaints(q{SELECT outbox.pause(subject => 'orders.*.order.was.paid')}), '', 'a correct filter gets no warning');

# ----------------------------------------------------------------- dead letters

$nats->tool('update', 'BILLING', '--max-msg-size', 2000);
my @large = map { sql("SELECT outbox.enqueue_text('invoice', '$_', 'large', repeat('x', 3000))") } qw(p q);
ok(wait_for_query($node, $db, 'SELECT count(*) FROM outbox.dead_letters', expected => 2), "events that a route's stream refuses become dead letters");
$nats->tool('update', 'BILLING', '--max-msg-size', -1);
sql("SELECT outbox.redrive('$large[0]')");
ok(published($large[0]), 'one is redriven');
sql("SELECT outbox.route('invoice', 'LARGE'); SELECT outbox.redrive('$large[1]')");
ok(published($large[1]), 'and the other one after a change of its route');
is(types('BILLING') . ', ' . types('LARGE'), 'was.issued large, large', 'each goes where its route leads at that time');
is(sql(q{SELECT string_agg(outbox.stream_of(position), ' ' ORDER BY position) FROM outbox.events WHERE event_type = 'large'}), 'BILLING LARGE', 'which is recorded');

# --------------------------------------------------------------- changing a route

like(complaints(q{SELECT outbox.route('invoice', 'LARGE', partitions => 2)}), qr/WARNING:  stream "LARGE" of the earlier route is in the way.*"large\.0\.>"/s,
	'partitions under the subjects of the old stream get a warning');
like(complaints(q{SELECT outbox.route('invoice', 'LARGE', 'other.{event_type}')}), qr/WARNING:  stream "LARGE"/, 'so do new subjects for the same stream');
is(complaints(q{SELECT outbox.route('order', 'ORDERS', partitions => 4)}), '', 'more partitions get none');
like(complaints(q{SELECT outbox.route('x', 'X', partitions => 2, stream_config => '{"max_msgs": 1}'), outbox.route('y', 'X', partitions => 3, stream_config => '{"max_msgs": 2}')}),
	qr/another stream_config/, 'routes that share only some partitions must agree on their configuration');
like(complaints('TRUNCATE outbox.routing'), qr/must not be emptied/, "a test suite's clean-up does not remove the routes");

# A frozen server holds back the answer of the old stream.
sql(q{SELECT outbox.route('ticket', 'OLD')});
ok(published(enqueue(qw(ticket a opened))), 'a route is in use');
my $relay = wait_relay($node, $db);
$nats->freeze;
enqueue(qw(ticket a assigned));
ok(wait_for_query($node, $db, q{SELECT count(*) FROM outbox.events WHERE publish_state = 'processing'}, expected => 1), 'an event is in flight');
sql(q{SELECT outbox.route('ticket', 'NEW')});
my $successor = enqueue(qw(ticket a closed));
ok(never_within(1, sub { (relay_pid($node, $db) // 0) != $relay }), 'after a change of its route, the relay waits for the answer');
$nats->thaw;
ok(published($successor), 'then its successor is published');
is(types('OLD') . ', ' . types('NEW'), 'opened assigned, closed', 'and no event is in both streams');

# ------------------------------------------------------------------------ dumps

my $described = q{SELECT * FROM outbox.routes ORDER BY 1; SELECT position, outbox.stream_of(position) FROM outbox.events WHERE publish_state = 'published' ORDER BY 1};
my $dump = "$PostgreSQL::Test::Utils::tmp_check/routes.dump";
alter_system($node, 'outbox.workers = 0');
ok(wait_for_query($node, $db, q{SELECT count(*) FROM pg_stat_activity WHERE backend_type ~ '^outbox relay'}, expected => 0), 'the relay has left');
enqueue(@$_) foreach [qw(order b paid)], [qw(user a left)];
command_ok([ 'pg_dump', '-Fc', '-f', $dump, $node->connstr($db) ], 'the database is dumped');
sql('CREATE DATABASE restored TEMPLATE template0');
command_ok([ 'pg_restore', '--exit-on-error', '-d', $node->connstr('restored'), $dump ], 'and restored');
is($node->safe_psql('restored', $described), sql($described), 'with its routes, and the stream of each event');

# --------------------------------------------------------------- outside relays

sql(q{CREATE ROLE worker; SELECT outbox.grant_relay('worker')});
my $session = $node->background_psql($db);
my $claim = q{SELECT string_agg(concat_ws(' ', headers ->> 'Nats-Expected-Stream', subject), ', ' ORDER BY position), array_agg(position) FROM outbox.claim(10, '1 min')};
$session->query_safe('SET ROLE worker');
my ($claimed, $positions) = split(/\|/, $session->query_safe($claim));
is($claimed, 'ORDERS_1 orders.1.order.paid, OUTBOX outbox.user.a.left', "an outside relay gets each event's stream and subject");
sql(q{SELECT outbox.route('user', 'USERS')});
enqueue(qw(user c joined));
is($session->query_safe('SELECT count(*) FROM outbox.claim()'), 0, 'after a change of routes, it gets nothing while it holds events');
is($session->query_safe("SELECT outbox.settle('$positions')"), 2, 'it settles them');
like($session->query_safe($claim), qr/^USERS users\.user\.joined\|/, 'and then follows the new route');
$session->quit;

sql('SELECT outbox.disarm()');
$node->safe_psql('restored', 'SELECT outbox.arm()');
alter_system($node, 'outbox.workers = 1');
ok(wait_published($node, 'restored'), 'the restored database publishes what was pending');
is(types('ORDERS_1'), 'placed paid', 'by its routes');

# ------------------------------------------------------ more streams than states

# The pool has 528 states. Eight relays with 64 streams take 512 of them, also without a connection.
my $no_server = PostgreSQL::Test::Cluster::get_free_port();
sql("ALTER DATABASE restored SET outbox.nats_url = 'nats://127.0.0.1:$no_server'; ALTER DATABASE restored SET outbox.retry_base_delay = '1h'");
sql(q{ALTER DATABASE restored SET outbox.retry_max_delay = '1h'});
$node->safe_psql('restored', q{SELECT outbox.unroute(aggregate_type) FROM outbox.routes; SELECT outbox.route('hog', 'HOG', partitions => 64)});
alter_system($node, 'outbox.workers = 8');
ok(wait_for_query($node, 'restored', q{SELECT count(*) FROM outbox.relay_streams() WHERE stream ~ '^HOG'}, expected => 512), 'one database takes most states');

my $offset = -s $node->logfile;
sql(q{SELECT outbox.route('many', 'MANY', partitions => 16); SELECT outbox.arm()});
sql(q{SELECT outbox.enqueue('many', n::text, 'counted', '{}') FROM generate_series(1, 200) n});
ok(wait_for_query($node, $db, q{SELECT count(DISTINCT outbox.stream_of(position)), bool_and(publish_state = 'published') FROM outbox.events WHERE event_type = 'counted'},
		expected => '16|t'), 'another one publishes to all its streams all the same');
like(slurp_file($node->logfile, $offset), qr/WARNING:  outbox relay has no shared memory to show the state of \d+ of its streams/, 'with a warning');
is(sql(q{SELECT count(*) FROM outbox.relay_streams() WHERE stream <> 'OUTBOX'}), 16, 'it gets the rest of the pool');
is(sql(q{SELECT bool_or(state = 'unknown'), bool_and(state <> 'unknown' OR stream <> 'OUTBOX') FROM outbox.stream_status}), 't|t',
	'and routed streams without a state are shown as unknown');

$node->safe_psql('restored', q{SELECT outbox.unroute('hog')});
ok(wait_for_query($node, 'restored', 'SELECT count(*) FROM outbox.relay_streams()', expected => 8), 'removing a route frees its states');
sql(q{SELECT outbox.unroute('user')});
ok(wait_for_query($node, $db, q{SELECT bool_and(state = 'active') FROM outbox.stream_status}), 'and relays that start afterwards get them');

check_no_crash($node);
done_testing();
