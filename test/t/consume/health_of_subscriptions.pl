# A subscription says which messages the stream removed before they were handled, and
# raises no alarm for the messages of other subjects.
use strict;
use warnings;

use OutboxHealth;
use OutboxLife qw(freeze_asleep);
use OutboxSubscribe;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'outbox.workers = 0');

sub resume { return sql(q{UPDATE gate SET open_up_to = NULL; SELECT outbox.resume_subscription('S', 'd')}) }

# The handler takes nothing, and the subscription holds as many messages as it may.
sub fall_behind
{
	sql('UPDATE gate SET open_up_to = 0');
	publish(('s.a') x 64);
	return shows('held >= 63', 'the subscription is behind');
}

prepare_handler($node);
use_server($nats);
create_health_waits($node, 'postgres');

begin_case('"max_msgs": 100');
fall_behind();
publish(('s.a') x 436);
sql('UPDATE gate SET open_up_to = NULL');
ok(handled(164), 'max_msgs: what is left is handled');
reason('critical', 'messages_missed', 'S/d has missed 336 messages between sequences 65 and 400');
like(slurp_file($node->logfile), qr/WARNING: .*may have missed messages/, 'the log warns');
$node->restart;
shows(q{state = 'active' AND missed = 336 AND doubts = 0}, 'the count outlasts a restart');
is(sql(q{SELECT outbox.forget_missed('S', 'd'); SELECT count(*) FROM outbox.health() WHERE reason ~ '^messages'}), "t\n0", 'until it is forgotten');
pause();
publish(('s.a') x 7);
$nats->tool('purge', 'S');
resume();
shows('missed = 7', 'a purge after which nothing comes');
sql(q{SELECT outbox.forget_missed('S', 'd')});
$nats->tool('delete', 'S');
$nats->tool('create', 'S', 's.>');
reason('warning', 'messages_in_doubt', 'S/d may have missed');
end_case();

begin_case('"storage": "file"');
my $holder = $node->background_psql('postgres');
$holder->query_safe('BEGIN; LOCK effects IN SHARE MODE');
publish('s.a');
sql(q{ALTER SYSTEM SET outbox.lag_warning = '1s'; SELECT pg_reload_conf()});
wait_for_query($node, 'postgres', 'SHOW outbox.lag_warning', expected => '1s') or die 'the setting is not in force';
reason('critical', 'subscription_stopped', 'S/d .* waits for process \d+');
sql('ALTER SYSTEM RESET outbox.lag_warning; SELECT pg_reload_conf()');
$holder->quit;
shows('position = 1', 'before a backup of the NATS server');
my $worker = sql('SELECT pid FROM outbox.subscriptions');
freeze_asleep($node, $worker);
ok(wait_for_query($node, 'postgres', "SELECT count(*) = 1 FROM outbox.health() WHERE reason = 'subscription_stopped' AND detail ~ 'S/d is frozen' AND remedy ~ '$worker'", timeout => 15),
	'a worker that is frozen outside a transaction is reported');
kill('CONT', $worker);
shows("state = 'active' AND pid = $worker", 'until it goes on');
pause();
$nats->stop;
system_or_bail('cp', '-a', $nats->store_dir, $nats->store_dir . '.backup');
$nats->restart;
resume();
publish('s.a', 's.a');
shows('position = 3', 'after the backup');
pause();
$nats->stop;
rename($nats->store_dir, $nats->store_dir . '.lost') or die "could not rename: $!";
rename($nats->store_dir . '.backup', $nats->store_dir) or die "could not rename: $!";
$nats->restart;
$nats->tool('publish', 's.later', '1', '-H', "Nats-Msg-Id=later$_") foreach 1 .. 3;
resume();
ok(wait_for_query($node, 'postgres', q{SELECT count(*) = 3 FROM effects WHERE subject = 's.later'}, timeout => 20),
	'a restored stream has grown past the position: its new messages are handled');
end_case();

begin_case('"max_msgs_per_subject": 1');
pause();
publish(qw(s.a s.b s.b s.b s.c));
resume();
shows('missed = 2 AND position = 5', 'a limit for each subject');
end_case();

begin_case('"max_msgs": 100', 's.a');
# A subscription is active a moment before it asks for messages, and would rightly doubt what is removed until then.
publish('s.a');
shows('position = 1', 'a filter: the subscription receives');
publish(('s.other') x 500);
publish('s.a', ('s.other') x 500);
ok(wait_for_query($node, 'postgres', 'SELECT reached = 1002 FROM outbox.subscription_position'), 'a filter: other subjects pass through the stream');
$node->restart;
publish('s.a');
shows('position = 1003 AND missed = 0 AND doubts = 0', 'that raises no alarm, also after a restart');
fall_behind();
publish(('s.a') x 436);
shows('doubts > 0', 'its own messages overflow');
my $held = sql('SELECT held FROM outbox.subscriptions');
pause();
resume();
shows("missed = $held", 'messages that were received and are gone are counted');
ok(wait_for_query($node, 'postgres', 'SELECT count(*) = 0 FROM outbox.subscription_failure'), 'and wait for no further attempt');
end_case();

begin_case('"retention": "limits"', 's.a');
publish('s.other');
fall_behind();
publish(('s.a') x 10);
ok(never_within(3, sub { sql('SELECT doubts FROM outbox.subscriptions') > 0 }), 'a backlog alone raises no doubt');
$nats->tool('purge', 'S', 's.a');
shows('doubts = 1', 'a purge of its subject does');
end_case();

begin_case('"retention": "interest"', 's.a');
publish('s.other', 's.a', 's.other');
shows('position = 2 AND doubts = 0', 'an interest stream with a filter');
pause();
$nats->api('CONSUMER.DELETE.S.d', '');
publish('s.a');
resume();
shows(q{state = 'active' AND doubts = 1}, 'somebody has deleted the durable consumer');
publish('s.a');
shows('position = 5', 'the subscription goes on');
pause();
sql(q{CREATE TABLE saved AS TABLE outbox.subscription_position});
resume();
publish('s.a', 's.a');
ok(wait_until(20, sub { $nats->info('S')->{messages} == 0 }), 'two more are acknowledged');
pause();
sql(q{SELECT outbox.forget_missed('S', 'd'); DELETE FROM outbox.subscription_position; INSERT INTO outbox.subscription_position TABLE saved});
resume();
shows('doubts = 1', 'the database goes back, as in a failover, and the stream no longer has them');
end_case();

check_no_crash($node);
done_testing();
