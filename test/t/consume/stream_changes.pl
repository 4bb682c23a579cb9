# A subscription notices that its stream has gone back or has lost messages in the middle,
# and leaves no consumer behind.
use strict;
use warnings;

use IO::Socket::INET;
use OutboxStreams qw(ask);
use OutboxSubscribe;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');

sub resume { return sql(q{SELECT outbox.resume_subscription('S', 'd')}) }
sub subjects { return sql(q{SELECT string_agg(substr(subject, 3), ' ' ORDER BY n) FROM effects}) }

sub back_up
{
	my ($nats) = @_;

	$nats->stop;
	system_or_bail('cp', '-a', $nats->store_dir, $nats->store_dir . '.backup');
	return $nats->restart;
}

sub restore
{
	my ($nats) = @_;

	$nats->stop;
	system_or_bail('rm', '-r', $nats->store_dir);
	rename($nats->store_dir . '.backup', $nats->store_dir) or die "could not rename: $!";
	return $nats->restart;
}

# The stream loses its second message, which was handled. Then the code publishes two new ones.
sub restored_case
{
	my ($nats, $code, $name) = @_;

	$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"]}');
	publish('s.kept');
	back_up($nats);
	publish('s.lost');
	subscribe();
	shows('position = 2', 'two messages are handled');
	pause();
	restore($nats);
	$code->();
	resume();
	shows('position = 3 AND doubts = 1', "a restore is noticed, although $name");
	is(subjects(), 'kept lost later later', 'and no new message is skipped');
	return end_case();
}

# This is what a crash leaves after the subscription has read the first message that is newer than its record.
sub leave_probe
{
	my ($nats) = @_;

	$nats->api('CONSUMER.DURABLE.CREATE.S.d', <<'JSON');
{"stream_name": "S", "config": {"durable_name": "d", "description": "outbox: finds out where to begin",
	"ack_policy": "explicit", "deliver_policy": "by_start_sequence", "opt_start_seq": 2}}
JSON
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $nats->port) or die "could not connect: $!";

	print {$socket} "CONNECT {}\r\nSUB probe 1\r\nPUB \$JS.API.CONSUMER.MSG.NEXT.S.d probe 1\r\n1\r\n";
	return ok(wait_until(20, sub { ask($nats, 'CONSUMER.INFO.S.d')->{num_ack_pending} }), 'the probe has delivered a message');
}

prepare_handler($node);
foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || ())
{
	my $nats = OutboxNats->start(program => $program);

	use_server($nats);
	foreach my $retention (qw(limits workqueue))
	{
		$nats->api('STREAM.CREATE.S', qq({"name": "S", "subjects": ["s.>"], "retention": "$retention"}));
		publish('s.kept');
		back_up($nats);
		publish('s.lost', 's.lost');
		subscribe();
		shows('position = 3', "$retention: handled after a backup that has no consumer");
		pause();
		restore($nats);
		publish(('s.later') x 3);
		resume();
		shows('position = 4 AND doubts = 1 AND missed = 0', "$retention: the stream has gone back and grown past the position");
		is(subjects(), 'kept lost lost later later later', "$retention: its new messages are handled, and no old one again");
		pause();
		$nats->api('CONSUMER.DELETE.S.d', '');
		publish('s.last');
		resume();
		shows('position = 5 AND doubts = 1 AND missed = 0', "$retention: a deleted consumer alone raises no doubt");
		end_case();
	}

	# The library takes a message with this header for the server's "no responders", if it comes without its payload.
	restored_case($nats, sub { publish_messages(['s.later', "Status: 503\r\n", '1'], ['s.later', '', '1']) },
		'the first new message has the header "Status: 503"');
	restored_case($nats, sub { publish('s.later', 's.later'); leave_probe($nats) }, 'a probe was left behind');

	$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"]}');
	publish(('s.kept') x 10);
	back_up($nats);
	publish(('s.lost') x 80);
	subscribe();
	shows('position = 90', 'many messages are handled after a backup');
	pause();
	restore($nats);
	publish(('s.later') x 90);
	$nats->api('STREAM.MSG.DELETE.S', '{"seq": 12}');
	resume();
	shows('position = 100 AND doubts = 1', 'a restore is noticed, although one of the new messages is erased');
	is(subjects(), join(' ', ('kept') x 10, ('lost') x 80, ('later') x 89), 'and all others are handled once');
	end_case();

	# An old server cannot tell where a time falls if the messages after it are deleted.
	begin_case('"retention": "limits"');
	publish(('s.old') x 5);
	shows('position = 5', 'five messages are handled');
	pause();
	sql('DELETE FROM outbox.inbox');
	$nats->api('CONSUMER.DELETE.S.d', '');
	publish('s.deleted');
	$nats->api('STREAM.MSG.DELETE.S', '{"seq": 6}');
	resume();
	shows(q{state = 'active'}, 'the consumer is created again');
	publish('s.new');
	shows('position = 7', 'the only newer message was deleted');
	is(subjects() . ', ' . sql('SELECT doubts FROM outbox.subscriptions'), 'old old old old old new, 0',
		'which does not make the stream look restored');
	end_case();

	if ($program)
	{
		$nats->tool('create', 'S', 'old.>');
		publish('old.a');
		$nats->tool('update', 'S', 's.>');
		subscribe('old.*');
		ok(handled(1), 'a filter may name a subject that the stream had earlier');
		end_case();
		begin_case('"subject_transform": {"src": "s.>", "dest": "t.>"}', 't.a');
		end_case();
	}

	begin_case('"max_msgs_per_subject": 1', 's.a.*');
	publish('s.oldest', 's.other', 's.other', 's.a.1');
	shows('position = 4', 'a filter, and a limit for each subject');
	pause();
	sql(q{SELECT outbox.forget_missed('S', 'd')});
	publish('s.a.2');
	resume();
	shows('position = 5 AND doubts = 0', 'a removal before the position raises no doubt');
	pause();
	publish('s.a.3', 's.a.3');
	resume();
	shows('position = 7 AND doubts = 1', 'a removal from the middle of what waited does');
	end_case();

	begin_case('"retention": "limits"', 's.>');
	$nats->tool('update', 'S', 's.>,t.>');
	publish('s.a', 't.a', 's.a');
	shows('position = 3 AND missed = 0', 'a stream gains a subject: its messages are not called missed');
	end_case();

	# This is what a crash leaves after the durable consumer was replaced.
	begin_case('"retention": "interest"');
	pause();
	$nats->api('CONSUMER.DURABLE.CREATE.S.d_outbox_keeper', '{"stream_name": "S", "config": {"durable_name": "d_outbox_keeper", "ack_policy": "explicit"}}');
	publish('s.a', 's.a');
	resume();
	ok(handled(2), 'a keeper was left behind');
	ok(wait_until(20, sub { $nats->info('S')->{messages} == 0 }), 'it keeps no messages any more');
	end_case();
	$nats->stop;
}

my $nats = OutboxNats->start(
	config => 'no_auth_user: admin',
	authorization => q(users: [{user: admin, password: a}, {user: narrow, password: n,
		permissions: {publish: ["$JS.API.STREAM.INFO.S", "$JS.API.CONSUMER.*.S.d", "$JS.API.CONSUMER.*.*.S.d", "$JS.ACK.>"]}}]));

use_server($nats);
sql("ALTER SYSTEM SET outbox.nats_url = 'nats://narrow:n\@127.0.0.1:" . $nats->port . "'");
$node->restart;
begin_case('"retention": "interest"');
$nats->api('CONSUMER.DURABLE.CREATE.S.other', '{"stream_name": "S", "config": {"durable_name": "other", "ack_policy": "explicit"}}');
pause();
publish('s.a');
resume();
ok(handled(1), 'a user who may touch only the durable consumer can still subscribe');

# The connection stays open, and nothing answers on it.
sql(q{ALTER SYSTEM SET outbox.connect_timeout = '200ms'});
$node->restart;
shows(q{state = 'active'}, 'connected');
my $offset = -s $node->logfile;
$nats->freeze;
ok(wait_until(20, sub { slurp_file($node->logfile, $offset) =~ /is not connected: could not look up stream/ }), 'a subscription says that JetStream is silent');
$nats->thaw;

check_no_crash($node);
done_testing();
