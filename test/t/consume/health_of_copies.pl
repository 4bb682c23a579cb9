# A physical copy that was not disarmed reads its original's NATS consumer. The original still gets each message, and
# its health() names a copy as a likely cause.

use strict;
use warnings;

use OutboxHealth;
use OutboxRivals;
use OutboxSql;
use OutboxStreams qw(ask);
use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', allows_streaming => 1, extra => "jit = off\noutbox.workers = 0");
my $nats;

prepare_handler($node);
create_health_waits($node, 'postgres');

sub await_requests
{
	my ($count) = @_;

	wait_until(30, sub { (ask($nats, 'CONSUMER.INFO.S.d')->{num_waiting} // -1) == $count });
	return;
}

sub resume { return sql(q{SELECT outbox.resume_subscription('S', 'd')}) }

# The server answers the oldest request first, so the copy's must be there before the original's.
sub copy_takes_last_message
{
	my $name = 'copy_' . $nats->port;
	my $copy = PostgreSQL::Test::Cluster->new($name);

	begin_case('"retention": "limits"');
	$node->backup($name);
	pause();
	await_requests(0);
	$copy->init_from_backup($node, $name);
	$copy->start;
	$copy->safe_psql('postgres', 'SELECT outbox.arm()');
	await_requests(1);
	resume();
	await_requests(2);
	publish('s.a');
	ok(wait_for_query($copy, 'postgres', 'SELECT count(*) = 1 FROM effects'), 'a copy takes the last message');
	wait_until(30, sub { (consumer_state($nats, 'S')->{ack_floor}{stream_seq} // 0) == 1 });
	$copy->stop;
	ok(handled(1), 'the original gets it too, without a later message');
	ok($node->log_contains(qr/another reader.*\n.*HINT: .*copy of this server/), '... and its log names a copy');
	return end_case();
}

sub take_one
{
	pause();
	await_requests(0);
	my $socket = request_outside($nats, 'S', '{"batch": 1}');

	await_requests(1);
	resume();
	await_requests(2);
	publish('s.a');
	while (defined(my $line = readline($socket)))
	{
		return ($socket, $1) if $line =~ /^MSG \S+ 1 (\$JS\S+)/;
	}
	die 'no message';
}

# An outside client plays each part of a copy. The subscription then stays away, so that health() can be read.
sub check_remedies
{
	my %deeds = (
		'acknowledges a message' => sub {
			my ($socket, $reply) = take_one();

			print {$socket} "PUB $reply 0\r\n\r\n";
		},
		'takes one of two messages' => sub { take_one(); publish('s.a') },
		'deletes the consumer' => sub { await_requests(1); ask($nats, 'CONSUMER.DELETE.S.d') });

	sql(q{ALTER DATABASE postgres SET outbox.retry_base_delay = '1 h';
		ALTER DATABASE postgres SET outbox.retry_max_delay = '1 h'});
	foreach my $deed (sort keys %deeds)
	{
		begin_case('"retention": "limits"');
		$deeds{$deed}->();
		reason('critical', 'subscription_stopped', 'not connected');
		like(remedy('subscription_stopped'), qr/copy of this server/, "the remedy names a copy if a reader $deed");
		end_case();
	}
	return sql('ALTER DATABASE postgres RESET ALL');
}

foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || ())
{
	$nats->stop if $nats;
	$nats = OutboxNats->start(program => $program);
	use_server($nats);
	copy_takes_last_message();
	check_remedies();
}

check_no_crash($node);
done_testing();
