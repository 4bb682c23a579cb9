# Any replica of a stream can lead a consumer, and it answers from its own copy. While one lags, no queue or
# subscription goes back or skips a message, and neither they nor outbox.verify() report a loss.
# Each case has its own stream.

use strict;
use warnings;

use OutboxLag;
use OutboxStreams qw(ask make_stream);
use OutboxSubscribe qw(prepare_publishing publish sql);
use OutboxTest;
use Test::More;

# A new consumer gets a random leader. The lagging replica leads one of so many in 99 runs of 100.
my $TRIES = 12;
my ($node, $cluster, $nats, $version);

# The handler fails while its stream is in the table "refused", without using up attempts.
my $HANDLER = <<'SQL';
CREATE TABLE effects (n serial, stream text, sequence bigint);
CREATE TABLE refused (stream text);
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	IF m.stream IN (SELECT stream FROM public.refused) THEN
		RAISE disk_full;
	END IF;
	INSERT INTO public.effects (stream, sequence) VALUES (m.stream, m.stream_sequence);
END $$;
SQL

sub send_to { my ($stream, $count) = @_; return publish(("$stream.a") x $count) }
sub erase { my ($stream, @all) = @_; $nats->api("STREAM.MSG.DELETE.$stream", qq({"seq": $_})) foreach @all; return }
sub show_subscriptions { return diag(sql('SELECT s FROM outbox.subscriptions s')) }

# This and the next functions deal with all subscriptions of a stream.
sub await
{
	my ($stream, $condition) = @_;

	wait_for_query($node, 'postgres',
		"SELECT bool_and(($condition) IS TRUE) FROM outbox.subscriptions WHERE stream = '$stream'",
		explain => \&show_subscriptions);
	return;
}

sub pause
{
	my ($stream) = @_;

	sql("SELECT outbox.pause_subscription(stream, durable) FROM outbox.subscriptions WHERE stream = '$stream'");
	return await($stream, 'pid IS NULL');
}

sub resume
{
	my ($stream) = @_;

	return sql("SELECT outbox.resume_subscription(stream, durable) FROM outbox.subscriptions WHERE stream = '$stream'");
}

sub subscribe
{
	my ($stream, @options) = @_;
	my $options = join(', ', 'batch_size => 10', @options);

	sql("SELECT outbox.subscribe('$stream', '$stream', 'public.handle', $options)");
	return await($stream, q{state = 'active' AND position IS NOT NULL});
}

sub losses
{
	my ($stream) = @_;

	return sql("SELECT DISTINCT missed, doubts FROM outbox.subscriptions WHERE stream = '$stream'");
}

sub effects
{
	my ($stream) = @_;

	return sql("SELECT string_agg(sequence::text, ' ' ORDER BY n) FROM effects WHERE stream = '$stream'");
}

# ------------------------------------------------------- where a consumer begins

sub subscribe_queues
{
	my ($stream) = @_;

	return "SELECT outbox.subscribe_queue('$stream', '$stream' || i, from_now => true)
		FROM generate_series(1, $TRIES) i";
}

sub delete_consumers
{
	my ($stream) = @_;

	pause($stream);
	$nats->api("CONSUMER.DELETE.$stream.$stream$_", '') foreach 1 .. $TRIES;
	return;
}

# Waits until the queues have this position, and returns each different list of sequences that they have stored.
sub queued_up_to
{
	my ($stream, $position) = @_;
	my $has_arrived = sub {
		my @behind = split(/\n/, sql("SELECT durable FROM outbox.subscriptions
			WHERE stream = '$stream' AND state = 'active' AND position < $position"));

		# The lagging replica would not deliver the new messages.
		ask($nats, "CONSUMER.LEADER.STEPDOWN.$stream.$_") foreach grep { $cluster->lagging_leads($stream, $_) } @behind;
		return sql("SELECT bool_and(position IS NOT DISTINCT FROM $position) FROM outbox.subscriptions
			WHERE stream = '$stream'") eq 't';
	};

	wait_until(60, $has_arrived, \&show_subscriptions);
	return sql("SELECT DISTINCT string_agg((message).stream_sequence::text, ' ' ORDER BY (message).stream_sequence)
		FROM outbox.queued_message WHERE (message).stream = '$stream' GROUP BY subscription");
}

# The stream has 20 messages, of which the lagging replica has 10. Another is stored before the workers start.
sub test_from_now
{
	my $session = $node->background_psql('postgres');

	$session->query_safe('BEGIN; ' . subscribe_queues('fresh'));
	send_to('fresh', 1);
	$session->query_safe('COMMIT');
	$session->quit;
	is(queued_up_to('fresh', 21), '21', "$version: from_now excludes the older messages, and no newer one");
	return pause('fresh');
}

sub test_recreated_consumers
{
	sql(subscribe_queues('again'));
	await('again', q{state = 'active' AND position = 20});
	delete_consumers('again');
	send_to('again', 1);
	resume('again');
	is(queued_up_to('again', 21), '21', "$version: a queue whose consumer is created again keeps its position");
	is(losses('again'), '0|0', "$version: and has no doubt");

	# No replica can deliver the only newer message, as if all of them lagged.
	delete_consumers('again');
	send_to('again', 1);
	erase('again', 22);
	resume('again');
	await('again', q{state = 'active'});
	send_to('again', 1);
	is(queued_up_to('again', 23), '21 23', "$version: it also does if the newer messages are deleted");
	is(losses('again'), '1|0', "$version: and only those are missed");
	return pause('again');
}

# ---------------------------------------------------------------------- verify

# The lagging replica still has two erased messages, which make up for the two that it lacks.
sub test_verify
{
	sql(q{SELECT outbox.erase('order', 'erased')});

	my @missing = map { sql(q{SELECT missing FROM outbox.verify(stream => 'OUTBOX')}) } 1 .. $TRIES;

	return is("@missing", join(' ', (0) x $TRIES), "$version: verify() misses no event");
}

sub enqueue
{
	my ($aggregate) = @_;

	sql("SELECT outbox.enqueue('order', '$aggregate', 'placed', '{}') FROM generate_series(1, 2)");
	return wait_published($node, 'postgres');
}

# ---------------------------------------- the lagging replica leads a consumer

sub consumer_of { my ($stream) = @_; return ask($nats, "CONSUMER.INFO.$stream.$stream") }

# The subscription receives three messages, and stops without having handled them.
sub leave_open
{
	my ($stream) = @_;

	resume($stream);
	send_to($stream, 3);
	await($stream, 'held = 3');
	return pause($stream);
}

# A subscription with open messages creates its consumer again, unless that is what keeps the messages.
sub resume_at_lagging
{
	my ($stream) = @_;
	my $is_at_lagging = sub {
		pause($stream);
		resume($stream);
		await($stream, q{state = 'active'});
		return $cluster->lagging_leads($stream, $stream);
	};

	return wait_until(120, $is_at_lagging);
}

# The worker's memory is full, so it has no request that the election would end. Between two of its looks,
# the consumer moves to the replica that lacks the backlog, and the stream removes a handled message.
sub move_beside_backlog
{
	resume('backlog');
	await('backlog', q{state = 'active'});
	$cluster->move_consumer('backlog', 'backlog', 0);
	await('backlog', 'held >= 32');

	my $pid = sql(q{SELECT pid FROM outbox.subscriptions WHERE stream = 'backlog'});

	ok(never_within(3, sub { losses('backlog') ne '0|0' }), "$version: a backlog raises no doubt");
	kill('STOP', $pid);
	$cluster->move_consumer('backlog', 'backlog', 1);
	erase('backlog', 1);
	kill('CONT', $pid);
	return;
}

sub test_running
{
	my %messages = (plain => 13, holes => 13, filtered => 13, interest => 14, backlog => 210);
	my $is_active = q{SELECT state = 'active' FROM outbox.subscriptions WHERE stream = 'interest'};

	move_beside_backlog();
	resume_at_lagging('filtered');
	$cluster->move_consumer($_, $_, 1) foreach qw(plain holes interest);
	resume($_) foreach qw(plain holes interest);
	send_to('interest', 1);
	sql(q{DELETE FROM refused WHERE stream <> 'backlog'});
	# That is longer than a subscription tries to fetch its open messages again.
	ok(never_within(12, sub { sql($is_active) eq 't' }),
		"$version: a subscription waits for open messages that the replica lacks");
	is(sql(q{SELECT waiting, lag > '0' FROM outbox.subscriptions WHERE stream = 'plain'}), '3|t',
		"$version: other messages that it lacks count as waiting");
	cmp_ok($cluster->lag($_), '>', 0, "$version: the replica of stream $_ still lags") foreach sort keys %messages;

	$cluster->catch_up;
	sql('DELETE FROM refused');
	foreach my $stream (sort keys %messages)
	{
		await($stream, "position = $messages{$stream}");
		is(effects($stream), join(' ', 1 .. $messages{$stream}), "$version, $stream: all is handled once, in order");
		is(losses($stream), '0|0', "$version, $stream: none is missed or in doubt");
	}
	return;
}

# ------------------------------------------------------------------- the cluster

# All replicas get ten messages of each stream, and the subscriptions handle them.
sub prepare_streams
{
	foreach my $stream (qw(again fresh plain holes filtered interest backlog))
	{
		my $retention = $stream eq 'interest' ? 'interest' : 'limits';

		make_stream($nats, $stream, subjects => ["$stream.>"], num_replicas => 3, retention => $retention);
	}
	subscribe($_) foreach qw(plain holes interest);
	subscribe($_, "subject => '$_.a'") foreach qw(filtered backlog);
	send_to($_, 10) foreach qw(again fresh plain holes filtered interest backlog);
	foreach my $stream (qw(plain holes filtered interest backlog))
	{
		await($stream, 'position = 10');
		wait_until(30, sub { consumer_of($stream)->{ack_floor}{stream_seq} == 10 });
		pause($stream);
	}
	# This stream has more holes than the lagging replica lacks messages.
	erase('holes', 2 .. 8);
	enqueue($_) foreach qw(kept erased also_kept);
	return;
}

sub while_it_is_away
{
	sql(q{INSERT INTO refused VALUES ('filtered'), ('interest'), ('backlog')});
	send_to($_, 10) foreach qw(again fresh);
	send_to($_, 3) foreach qw(plain holes);
	send_to('backlog', 200);
	leave_open($_) foreach qw(filtered interest);
	enqueue('newer');
	return;
}

my $usual = OutboxNats->start;
my @programs = ($usual->minor_version == 10 ? () : undef, $ENV{NEWER_NATS_SERVER} || ());

$usual->stop;
plan skip_all => 'a replica of nats-server 2.10 cannot be made to lag' if !@programs;

foreach my $program (@programs)
{
	$cluster = OutboxLag->start(program => $program);
	$nats = $cluster->nats;
	$version = '2.' . $nats->minor_version;
	$node = new_cluster($program ? 'with_newer' : 'with_usual', nats => $nats,
		extra => "max_worker_processes = 40\noutbox.retry_max_delay = 300ms");
	prepare_publishing($node, $nats);
	sql($HANDLER);
	prepare_streams();
	$cluster->fall_behind(\&while_it_is_away);
	test_recreated_consumers();
	test_from_now();
	test_verify();
	test_running();
	check_no_crash($node);
	$node->stop;
	$cluster->stop;
}

done_testing();
