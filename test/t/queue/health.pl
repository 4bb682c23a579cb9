# What outbox.health() says of a queue, and what that costs. filling.pl has a queue that is full.
use strict;
use warnings;

use OutboxDocs qw(blocks);
use OutboxHealth;
use OutboxQueue;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = queue_server(nats => $nats, extra => "outbox.lag_warning = '1s'\nautovacuum = off");

# The rows and index entries of queues that health() reads in a session whose plans are from an empty table.
sub reads_of_health
{
	my ($session) = @_;
	my $reads = q{SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relname ^@ 'queued_message';};
	my ($before, undef, $after) =
	  split(/\n/, $session->query_safe("BEGIN; $reads SELECT count(*) FROM outbox.health(); $reads COMMIT"));

	return $after - $before;
}

sub remedy_for_hang { return remedy('subscription_stopped') =~ s/ or as its role//r }

prepare_queue($node);
create_health_waits($node, 'postgres');
sql(q{CREATE ROLE watcher; SELECT outbox.grant_monitor('watcher')});
enqueue('a/0');
new_queue('max_attempts => 2');
stored(1);
reason('critical', 'queue_unattended', 'queue OUTBOX/billing has had due messages since .* has received any$');
reason('warning', 'subscription_late', 'OUTBOX/billing is .* behind; messages waiting: at least 1;');
reason('warning', 'subscription_late', 'the oldest in the database is event ' . sql(q{SELECT id_of('a/0')}));
like(remedy('subscription_late'), qr/^Resolve queue_unattended first/, 'the lag names its cause') if !with_kit();
app(q{SELECT outbox.pause_subscription('OUTBOX', 'billing')});
unlike(reasons(), qr/queue_unattended/, 'nobody is expected to receive from a paused queue');
remedy('subscription_paused', run => 1);

put('b/1');
sql('SELECT pg_sleep(1.1)');
app(q{SELECT outbox.receive('billing', 1, '0')});
unlike(reasons(), qr/queue_unattended/, 'a backlog with a handler at work is not unattended');

my $hung = app_session();
my $pid = $hung->query_safe('SELECT pg_backend_pid()');
$hung->query_safe('BEGIN;' . take('a/0'));
drain();
my $hangs = "queue OUTBOX/billing has a handler \\(process $pid\\) that";
my $event = sql(q{SELECT id_of('a/0')});
if (with_kit())
{
	reason('critical', 'subscription_stopped', "$hangs has outlasted its lease since .*event $event");
	sql('GRANT pg_read_all_stats TO owner');
}
reason('critical', 'subscription_stopped', "$hangs is in one transaction .*; it has event $event");
follow_remedy(remedy_for_hang(), qr/^(?!.*park_message)/);
ok(wait_until(30, sub { drain() eq 'b/1 a/0' }), 'the remedy frees the message of a handler that hangs');
healthy('after a handler has hung');

# The second handler has hidden its message in a savepoint.
put(qw(h/1 h/2 s/1));
receive('0');
my @hung = (app_session(), app_session());
$hung[0]->query_safe('BEGIN;' . take('h/1'));
$pid = $hung[1]->query_safe('SELECT pg_backend_pid()');
$hung[1]->query_safe('BEGIN; SAVEPOINT s;' . take('s/1') . 'RELEASE s');
reason('critical', 'subscription_stopped', "\\(process $pid\\) that [^;]*\$");
$hung[1]->query_safe('COMMIT');
$hung[1]->quit;
reason('critical', 'subscription_stopped', 'it has event ' . sql(q{SELECT id_of('h/1')}));
is(follow_remedy(remedy_for_hang() =~ s/, 5000\)/, 60000)/r, qr/park_message/), 't|t',
	'a message that would hang again is parked');
put('p/1');
receive('0');
sql('SELECT pg_sleep(0.15)');
receive();
is(app(q{SELECT outbox.park_message('billing', id_of('p/1'))}), 't', 'also if another replica has polled in between');
is(app(q{SELECT count(*) FROM outbox.own_parked_messages}), 3, 'with their aggregates');
app(q{SELECT outbox.discard_parked('OUTBOX', 'billing')});

# Any message of a batch may make its handler hang.
foreach my $batch ([qw(one/1 one/2)], [qw(two/1 three/1)])
{
	my $session = app_session();
	my $ids = join(', ', map { id_of($_) } @$batch);

	put(@$batch);
	app(q{SELECT FROM outbox.receive_many('billing', lease => '0')});
	$pid = $session->query_safe('SELECT pg_backend_pid()');
	$session->query_safe("BEGIN; SELECT outbox.take_many('billing', ARRAY[$ids])");
	reason('critical', 'subscription_stopped', "\\(process $pid\\) that [^;]*\$");
	$session->query_safe('COMMIT');
	$session->quit;
}

# A handler that works through a batch within its lease does not hang, however long ago it has received it.
if (with_kit())
{
	my $busy = app_session();

	sql('REVOKE pg_read_all_stats FROM owner');
	put('batch/1');
	receive();
	put('due/1');
	sql(q{UPDATE outbox.queue SET received_at = now() - interval '1 min'});
	$busy->query_safe('BEGIN;' . take('batch/1'));
	sql('SELECT pg_sleep(1.1)');
	unlike(reasons(), qr/subscription_stopped/, 'a handler within its lease is not said to hang');
	$busy->query_safe('COMMIT');
	$busy->quit;
	app(q{SELECT outbox.erase_received('order', 'due')});
}

put(qw(c/1 c/2));
receive();
give_back('c/1', 1, q{'secret'}, q{'0'});
reason('warning', 'subscription_failing',
	'queue OUTBOX/billing has messages waiting for another attempt: 1;.* event ' . sql(q{SELECT id_of('c/1')}));
is(app('SELECT last_error FROM outbox.subscriptions'), 'secret', 'its role sees the error');
unlike(sql('SET ROLE watcher; SELECT last_error FROM outbox.subscriptions'), qr/secret|^$/, 'a monitor its place');
receive();
give_back('c/1', 2, q{'secret'});
reason('warning', 'messages_parked',
	'queue OUTBOX/billing has parked messages: 2; aggregate \S+ c waits for event ' . sql(q{SELECT id_of('c/1')}) . '$');
is(sql('SELECT failures, parked FROM outbox.subscriptions'), '5|3', 'the counters have the failures')
  if !with_kit();
is(reasons(), 'warning messages_parked', 'a parked message is neither failing nor late');
unlike(sql('SELECT h FROM outbox.health() h'), qr/secret/, 'health() quotes no error');
follow_remedy(remedy('messages_parked') =~ s/.*instead//r);
like(drain(), qr{a/0 c/2$}, 'the remedy gives up the failed message, and frees the next');
healthy('after a parked message');

# ---------------------------------- from the alert to the retry or the discard

my ($steps) = grep { /park_message/ } map { $_->{text} =~ s/shipping/billing/gr } blocks('docs/consuming.md');

sub fail_and_name
{
	my ($aggregate) = @_;

	put("$aggregate/1", "$aggregate/2");
	receive();
	give_back("$aggregate/1", 1, q{'secret'}, q{'1 hour'});
	return sql(q{SELECT detail FROM outbox.health() WHERE reason = 'subscription_failing'}) =~ s/.* event //r;
}

sql('TRUNCATE effects');
$event = fail_and_name('d');
like(app($steps =~ s/'[\da-f-]{36}'/'$event'/gr), qr/^$event\|d\|secret\|\d/, "the manual's steps find the event");
is(drain(), 'd/2', 'and discard only that one');
$event = fail_and_name('e');
app($steps =~ s/'[\da-f-]{36}'/'$event'/gr =~ s/^SELECT outbox.discard_parked.*?;//msr);
is(drain(), 'd/2 e/1 e/2', 'without the discard, they retry it at once');
$event = fail_and_name('f');
like(follow_remedy(remedy('subscription_failing')), qr/^$event\|1\|an error.*\nt$/, 'the remedy lists and parks it');
follow_remedy(remedy('messages_parked') =~ s/to give up.*//r);
is(drain(), 'd/2 e/1 e/2 f/1 f/2', 'and the next remedy retries it');
is(sql('SELECT failures, parked FROM outbox.subscriptions'), '8|6', 'parking counts no second failure') if !with_kit();

sql('ALTER ROLE app RENAME TO renamed');
reason('critical', 'subscription_stopped', 'queue OUTBOX/billing has stopped: role "app" was renamed');
follow_remedy(remedy('subscription_stopped') =~ s/'ROLE'/'renamed'/r =~ s/As the owner of the kit/As role owner/r);
healthy('with the new name of the role');
sql(q{ALTER ROLE renamed RENAME TO app; SELECT outbox.subscribe_queue('OUTBOX', 'billing', 'app')});

# ---------------------------------------------------------- a large backlog

my $monitor = $node->background_psql('postgres');
sql('VACUUM ANALYZE outbox.queued_message');
reads_of_health($monitor) foreach 1 .. 7;
app(<<'SQL');
SELECT outbox.subscribe_queue('OUTBOX', 'billing', max_attempts => 2);
DO $$ BEGIN
	FOR i IN 1..18000 LOOP
		PERFORM outbox.put_message('billing', 'order', i::text, 'placed', '{}');
		IF i % 100 = 0 THEN COMMIT; END IF;
	END LOOP;
END $$;
SQL
sql(q{UPDATE outbox.queued_message SET attempts = 1, failed_at = now(), parked = id % 3 = 0,
		due_at = CASE WHEN id % 3 > 0 THEN now() + '1 hour' END WHERE id % 3 < 2});
reason('warning', 'subscription_late', 'at least 1000;');
reason('warning', 'messages_parked', 'at least 1000(; aggregate [^;]*){5}$');
reason('warning', 'subscription_failing', 'at least 1000;');
reads_of_health($monitor);
cmp_ok(reads_of_health($monitor), '<', 6000, 'no finding reads all the 6,000 messages of its kind');
is(sql('SELECT waiting FROM outbox.subscriptions'), 12000, 'the view counts all that are not parked');
cmp_ok((sql('EXPLAIN TABLE outbox.subscriptions') =~ /cost=\S*?[.][.](\d+)/)[0], '<', sql('SHOW jit_above_cost'),
	'the view is not estimated so high that it is compiled');
$monitor->quit;

check_no_crash($node);
done_testing();
