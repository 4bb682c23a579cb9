# Some SQL chooses a verdict or a remedy by the wording of an error. Each such wording is listed here with the source
# that writes it, so that neither side can change alone. Where NATS writes the words, or the source composes them, the
# list names the test that provokes the real error and checks the choice.
use strict;
use warnings;

use List::Util qw(pairs);
use PostgreSQL::Test::Utils;
use Test::More;

# For each text that SQL looks for: pairs of a file, and what that file must contain.
my %HELD_BY = (
	'waits for its NATS consumer' => [
		'src/receive/broker_consume_claim.c' => '"waits for its NATS consumer',
		'test/t/consume/health_of_taken_names.pl' => q{reason('critical', 'consumer_in_use'} ],
	'by another database' => [
		'src/receive/broker_consume_claim.c' => 'may still be in use by %s"',
		'test/t/consume/health_of_taken_names.pl' => q{reason('warning', 'subscription_standby'} ],
	'^could not connect|Violation for Subscription' => [
		'src/broker/broker_servers.c' => '"could not connect: ',
		'src/broker/broker_servers.c' => '"could not connect %sto ',
		'test/t/relay/health_remedies.pl' => q{like(remedy('subscription_stopped')} ],
	'could not reach the queue' => [
		'src/consume/consumer_source.c' => '"could not reach the queue in the source: ',
		'test/t/queue/kit_neighbours.pl' => 'Correct what the error names' ],
	'^no subject' => [ 'src/receive/broker_consume_open.c' => '"no subject of the stream' ],
	'another reader|Consumer Deleted|consumer was deleted' => [
		'src/receive/broker_consume_receive.c' => '"a message went to another reader',
		'src/receive/broker_consume_watch.c' => '"a message went to another reader',
		'src/receive/broker_consume_watch.c' => '"the durable consumer was deleted"',
		'test/t/consume/health_of_copies.pl' => q{'deletes the consumer'} ],
	'Violation for Publish' =>
	  [ 'test/t/consume/health_of_permissions.pl' => q{reason('warning', 'subscription_denied'} ],
	'an earlier message of its aggregate has failed' =>
	  [ 'sql/install/consume/policies.sql' => q{'an earlier message of its aggregate has failed'} ],
	'outbox relay: the watermark had passed' =>
	  [ 'sql/install/relay/audit.sql' => q{'outbox relay: the watermark had passed the event} ],
	'"no_ack"' => [ 'src/broker/broker_stream.c' => 'has \"no_ack\" set' ],
	'lost its consumers' => [ 'src/publish/broker_life.c' => '\" has lost its consumers' ],
	'could not create' => [
		'src/broker/broker_stream.c' => '"could not create stream',
		'test/t/relay/health_of_streams.pl' => 'outbox.named_stream_remedy(' ],
	'no permission to publish|permissions violation' =>
	  [ 'test/t/relay/failing_streams.pl' => 'Permit the NATS user to publish' ],
	'does not exist' => [
		'test/t/relay/failing_streams.pl' => 'Create stream MISSING',
		'test/t/verify/pause_and_missing_streams.pl' => 'qr/pause/' ],
	'error 10077: maximum' => [ 'test/t/relay/failing_streams.pl' => 'Make room in stream FULL' ],
	'%; start a new replay %' => [
		'src/history/replay_player.h' => 'OUTBOX_START_ANEW "start a new replay"',
		'src/history/replay_player.c' => '; " OUTBOX_START_ANEW " ',
		'src/history/replay_run.c' => '; " OUTBOX_START_ANEW " ' ],
	'^SQLSTATE .{5}: (?!erased$)' => [ 'src/replay/replay.c' => '"SQLSTATE %s: %s"' ],
	'was used before' => [ 'src/bridge/page.c' => 'was used before, so this event was given a new id' ],
	'another event has this id' => [ 'src/relay/outcome.c' => '"JetStream: another event has this id' ],
	'another sidecar ' => [ 'sql/install/bridge/worker.sql' => q{last_error = 'another sidecar } ],
	'erased' => [
		'sql/install/erase/aggregate.sql' => q{SET last_error = 'erased'},
		'sql/install/erase/database.sql' => q{SET last_error = 'erased'} ]);

# An assignment to the column has no table's name before it.
my $COMPARISON = qr/ last_error \s+ (?: !?~\*? | (?:NOT\s+)? I?LIKE | \^@ | OPERATOR\(\S+\) )
	| \.last_error \s+ (?: = | <> )
	| starts_with\( [\w.]* last_error, /x;

# Returns the texts with which a file compares last_error, directly or through a constant.
sub wordings
{
	my ($file) = @_;
	my $sql = slurp_file($file);
	my %constant = $sql =~ /(\w+) CONSTANT text := '([^']+)'/g;

	return map { /^'(.*)'$/s ? $1 : $constant{$_} // () } $sql =~ /(?:$COMPARISON) \s* ('[^']+' | \w+)/gx;
}

my $root = $ENV{OUTBOX_CHECKOUT};
my %found = map { $_ => 1 } map { wordings($_) } glob("$root/sql/install/*/*.sql $root/sql/source/*.sql");
is(join("\n", sort keys %found), join("\n", sort keys %HELD_BY), 'the list has each wording that SQL looks for');

foreach my $wording (sort keys %HELD_BY)
{
	foreach my $pair (pairs(@{ $HELD_BY{$wording} }))
	{
		my ($file, $text) = @$pair;

		ok(index(slurp_file("$root/$file"), $text) >= 0, "\"$wording\": $file has $text");
	}
}

done_testing();
