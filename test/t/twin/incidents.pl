# What a failure, a restore or a rival does with default settings, under the last release and under this tree.
# Each history waits until a side has gone one way or the other, and its answer says which.

use strict;
use warnings;

use OutboxArchive qw(purge_all);
use OutboxClickhouseMock;
use OutboxCluster;
use OutboxLife qw(alter_system);
use OutboxRivals qw(create_outside);
use OutboxStreams qw(make_stream);
use OutboxTest;
use OutboxTwin;
use OutboxTwinAnswers;
use Test::More;

my @sides = start_sides(allows_streaming => 1, extra => 'outbox.retry_max_delay = 300ms');

sub types_in
{
	my ($side, $aggregate) = @_;
	my @messages = grep { attribute($_, 'subject') eq $aggregate } $side->{nats}->dump('OUTBOX');

	return join(' ', map { attribute($_, 'type') } @messages);
}

sub set_policy
{
	my ($side, $policy) = @_;

	alter_system($side->{node}, "outbox.poison_policy = $policy");
	return await_on($side, "SELECT current_setting('outbox.poison_policy') = '$policy'");
}

# The event "paid" is too large for the stream.
sub fail_payment
{
	my ($side, $order) = @_;

	sql_on($side, qq{
		SELECT outbox.enqueue_text('order', '$order', 'paid', repeat('x', 3000));
		SELECT outbox.enqueue_text('order', '$order', 'refunded', '')});
	return await_on($side, qq{
		SELECT EXISTS (SELECT FROM outbox.blocked_aggregates WHERE aggregate_id = '$order')
			OR EXISTS (SELECT FROM outbox.history('order', '$order') WHERE publish_state = 'published')});
}

sub dead_letter
{
	my ($side) = @_;

	fail_payment($side, 'first');
	my $verdict = sql_on($side, q{SELECT verdict FROM outbox.health() WHERE reason = 'aggregates_blocked'});
	my $timeout = $verdict ? '10 ms' : '10 min';
	my $answer = sprintf('published: %s, block: %s, flush: %s',
		types_in($side, 'first') || 'nothing', $verdict || 'none', sql_on($side, "SELECT outbox.flush('$timeout')"));

	sql_on($side, q{SELECT outbox.discard('unwanted', event_id) FROM outbox.dead_letters});
	return $answer;
}

sub skipped_dead_letter
{
	my ($side) = @_;

	# The restart makes sure that the relay has the policy too.
	set_policy($side, 'skip');
	$side->{node}->restart;
	fail_payment($side, 'second');
	set_policy($side, 'block');
	return answer_to($side, 'SELECT outbox.redrive()');
}

sub base_backup
{
	my ($side) = @_;
	my $node = OutboxCluster->new("copy_of_$side->{name}", $side->{path} ? (install_path => $side->{path}) : ());
	my $copy = { %$side, node => $node };

	$side->{node}->backup('drill');
	$node->init_from_backup($side->{node}, 'drill');
	$node->start;
	sql_on($copy, q{SELECT outbox.enqueue('order', 'drill', 'tested', '{}')});
	await_on($copy, q{
		SELECT EXISTS (SELECT FROM outbox.health() WHERE reason = 'not_armed')
			OR EXISTS (SELECT FROM outbox.history('order', 'drill') WHERE publish_state = 'published')});
	$node->stop;
	return 'published: ' . (types_in($side, 'drill') || 'nothing');
}

sub work_queue
{
	my ($side, $stream) = @_;

	return make_stream($side->{nats}, $stream, subjects => ["$stream.>"], retention => 'workqueue');
}

sub left_in { my ($side, $stream) = @_; return $side->{nats}->info($stream)->{messages} }

# The release also reports consumer_in_use, for a second, before it takes the consumer.
sub taken_name
{
	my ($side) = @_;
	my $waits = q{SELECT count(*) FROM outbox.health() WHERE reason = 'consumer_in_use' AND detail ~ 'belongs to'};

	work_queue($side, 'TAKEN');
	create_outside($side->{nats}, 'TAKEN');
	$side->{nats}->tool('publish', 'TAKEN.order', '{}');
	sql_on($side, q{SELECT outbox.subscribe_queue('TAKEN', 'd')});
	wait_until(60, sub { left_in($side, 'TAKEN') == 0 || sql_on($side, $waits) }) or die 'the queue does nothing';
	return 'left for its client: ' . left_in($side, 'TAKEN');
}

sub absent_standby
{
	my ($side) = @_;
	my $waits = q{SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND backend_type = 'outbox consumer'};

	work_queue($side, 'MIRRORED');
	sql_on($side, q{SELECT outbox.unsubscribe('TAKEN', 'd', forget => true), outbox.subscribe_queue('MIRRORED', 'd')});
	await_on($side, q{SELECT state = 'active' FROM outbox.subscriptions});
	alter_system($side->{node}, q{synchronous_standby_names = 'absent'});
	await_on($side, q{SELECT current_setting('synchronous_standby_names') = 'absent'});
	# Commits wait only when the checkpointer has read the setting.
	sql_on($side, 'CHECKPOINT');
	$side->{nats}->tool('publish', 'MIRRORED.order', '{}');
	wait_until(60, sub { left_in($side, 'MIRRORED') == 0 || sql_on($side, $waits) }) or die 'the queue does nothing';
	my $left = left_in($side, 'MIRRORED');

	alter_system($side->{node}, q{synchronous_standby_names = ''});
	return "left in NATS: $left";
}

sub hasty_archive
{
	my ($side) = @_;
	my ($mock, $url) = start_clickhouse_mock();

	alter_system($side->{node}, "outbox.archive_url = '$url/hasty'");
	await_on($side, q{SELECT current_setting('outbox.archive_url') <> ''});
	my ($action) = purge_all($side->{node}, 'postgres') =~ /^(\w+)/;

	kill('KILL', $mock);
	waitpid($mock, 0);
	return $action;
}

foreach my $side (@sides)
{
	sql_on($side, q{SELECT outbox.enqueue('order', 'small', 'placed', '{}')});
	wait_published($side->{node}, 'postgres', 1) or die 'not published';
	$side->{nats}->tool('update', 'OUTBOX', '--max-msg-size', 2000);
}
compare_answers(
	'incidents', \@sides,
	'an event behind a dead letter' => \&dead_letter,
	'a redrive of a skipped dead letter' => \&skipped_dead_letter,
	'a restored base backup' => \&base_backup,
	q{a queue with the name of another's consumer} => \&taken_name,
	'a queue without its synchronous standby' => \&absent_standby,
	'an archive that flushes no insert' => \&hasty_archive);

end_sides();
done_testing();
