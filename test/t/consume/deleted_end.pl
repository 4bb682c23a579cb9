# In a cluster, a consumer that delivers nothing may be led by a replica that lags. So the stream's leader is asked
# whether the last messages are really deleted. An account that cannot ask it still works.

use strict;
use warnings;

use OutboxStreams qw(make_stream);
use OutboxSubscribe;
use OutboxTest;
use Test::More;

# The account NARROW imports the API without STREAM.MSG.GET.
my $ACCOUNTS = <<'CONF';
no_auth_user: admin
accounts {
	STREAMS {
		jetstream: enabled
		users: [{user: admin, password: a}]
		exports: [{service: "$JS.API.>", response_type: stream}, {service: "$JS.ACK.>"}, {service: "outbox.>"}]
	}
	NARROW {
		users: [{user: narrow, password: n}]
		imports: [
			{service: {account: STREAMS, subject: "$JS.API.INFO"}, to: "streams.API.INFO"}
			{service: {account: STREAMS, subject: "$JS.API.STREAM.INFO.*"}, to: "streams.API.STREAM.INFO.*"}
			{service: {account: STREAMS, subject: "$JS.API.CONSUMER.>"}, to: "streams.API.CONSUMER.>"}
			{service: {account: STREAMS, subject: "$JS.ACK.>"}}
			{service: {account: STREAMS, subject: "outbox.>"}}
		]
	}
}
CONF

sub resume { return sql(q{SELECT outbox.resume_subscription('S', 'd')}) }

# Returns when the subscription has handled the stream's two messages.
sub begin_replicated_case
{
	my ($nats, $subject) = @_;

	make_stream($nats, 'S', subjects => ['s.>'], num_replicas => 3);
	subscribe($subject);
	shows(q{state = 'active' AND position = 0}, 'a stream with three replicas');
	publish('s.a', 's.a');
	return shows('position = 2', 'has two handled messages');
}

sub test_failing_message
{
	my ($nats, $subject) = @_;

	begin_replicated_case($nats, $subject);
	sql('UPDATE gate SET refused = 3');
	publish('s.a');
	shows('held = 1', 'the third one waits');
	pause();
	$nats->api('STREAM.MSG.DELETE.S', '{"seq": 3}');
	resume();
	shows('missed = 1 AND doubts = 0', 'once deleted, it is missed at once, ' . ($subject ? 'with' : 'without') . ' a filter');
	return end_case();
}

sub test_narrow_account
{
	my ($node, $nats) = @_;

	sql("ALTER SYSTEM SET outbox.nats_url = 'nats://narrow:n\@127.0.0.1:" . $nats->port . "'");
	sql(q{ALTER SYSTEM SET outbox.jetstream_api_prefix = 'streams.API'});
	$node->restart;
	begin_replicated_case($nats);
	pause();
	$nats->api('CONSUMER.DELETE.S.d', '');
	publish('s.deleted');
	$nats->api('STREAM.MSG.DELETE.S', '{"seq": 3}');
	resume();
	shows(q{state = 'active' AND position = 2}, 'without STREAM.MSG.GET, a consumer is created before a deleted end');
	publish('s.a');
	shows('position = 4 AND missed = 1 AND doubts = 0', 'and the next message shows the loss');

	sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
	wait_published($node, 'postgres');
	publish('outbox.deleted');
	$nats->api('STREAM.MSG.DELETE.OUTBOX', '{"seq": 2}');
	return is(sql('SELECT missing FROM outbox.verify()'), 0, 'verify() also reads such a stream');
}

foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || ())
{
	my @servers = OutboxNats->start_cluster(3, program => $program, config => $ACCOUNTS);
	my $nats = $servers[0];

	wait_until(30, sub { eval { make_stream($nats, 'OUTBOX', subjects => ['outbox.>'], num_replicas => 3); 1 } });

	my $node = new_cluster($program ? 'with_newer' : 'with_usual', nats => $nats);

	prepare_handler($node);
	use_server($nats);
	test_failing_message($nats, $_) foreach undef, 's.a';
	test_narrow_account($node, $nats);
	check_no_crash($node);
	$node->stop;
	$_->stop foreach @servers;
}

done_testing();
