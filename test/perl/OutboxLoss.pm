# OutboxLoss.pm
#
# What the tests of the alarm stream_lost_events share. They have an operator "ops" and a monitor "watcher".

package OutboxLoss;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use IO::Socket::INET;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT = qw(watch_database create_roles sql events alarmed made_anew losses run_remedy has_looked marked
  back_up restore wipe foreign_messages);

my ($node, $db);

sub watch_database { ($node, $db) = @_; return use_node($node, $db) }
sub losses { return sql(q{SET ROLE watcher; SELECT string_agg(stream || ':' || losses, ' ' ORDER BY stream) FROM outbox.stream_losses}) }
sub create_roles { return sql(q{CREATE ROLE ops; CREATE ROLE watcher; SELECT outbox.grant_operator('ops'), outbox.grant_monitor('watcher')}) }

sub events
{
	my ($count, $type) = @_;

	sql("SELECT count(outbox.enqueue('@{[ $type // 'order' ]}', i::text, 'placed', '{}')) FROM generate_series(1, $count) i");
	wait_published($node, $db) or croak 'the events were not published';
	return;
}

sub alarmed
{
	my ($stream, $evidence, $name) = @_;
	my $query = "SELECT count(*) = 1 FROM outbox.health() WHERE verdict = 'critical' AND reason = 'stream_lost_events' AND detail ~ '^stream $stream .*$evidence'";

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_for_query($node, $db, $query, timeout => 15), $name) || diag(sql('SELECT * FROM outbox.health(); TABLE outbox.stream_mark'));
}

# The evidence when a relay has created a lost stream again. From 2.12 on, its sequences continue.
sub made_anew
{
	my ($nats, $before) = @_;

	return $nats->minor_version >= 12 ? 'it was created again' : ($before // '') . 'ended at sequence 0';
}

# Pastes the remedies of health(), as an operator.
sub run_remedy
{
	return sql("SET ROLE ops;\n" . sql(q{SELECT remedy FROM outbox.health() WHERE reason = 'stream_lost_events'}));
}

# Waits until the mark is at the end of the stream, and has a witness.
sub marked
{
	my ($nats, $stream) = @_;
	my $last = $nats->info($stream)->{last_seq};

	wait_for_query($node, $db, "SELECT sequence = $last AND witness_sequence > 0 AND NOT refilled FROM outbox.stream_mark WHERE stream = '$stream'")
	  or croak 'the mark has not moved: ' . sql('TABLE outbox.stream_mark');
	return;
}

# Waits until a relay has held OUTBOX against its mark and has found nothing wrong, or has raised the alarm.
sub has_looked
{
	my ($nats) = @_;
	my $before = $nats->info('OUTBOX')->{last_seq};

	events(1);
	sql(q{UPDATE outbox.stream_mark SET refilled = true WHERE stream = 'OUTBOX'; SELECT outbox.pause(aggregate_type => 'none'), outbox.resume(aggregate_type => 'none')});
	return wait_for_query($node, $db, "SELECT witness_sequence > $before OR EXISTS (TABLE outbox.stream_losses) FROM outbox.stream_mark WHERE stream = 'OUTBOX'");
}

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
	rename($nats->store_dir . '.backup', $nats->store_dir) or croak "could not rename: $!";
	return $nats->restart;
}

sub wipe
{
	my ($nats) = @_;

	$nats->stop;
	system_or_bail('rm', '-r', $nats->store_dir . '/jetstream');
	return $nats->restart;
}

# Another producer fills OUTBOX.
sub foreign_messages
{
	my ($nats, $count) = @_;
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $nats->port) or croak "could not connect: $!";
	my $inbox = OutboxNats->new_inbox;
	my $answer = '';

	print {$socket} "CONNECT {\"verbose\":false}\r\nSUB $inbox 1\r\n", "PUB outbox.other 1\r\n1\r\n" x ($count - 1), "PUB outbox.other $inbox 1\r\n1\r\n";
	while ($answer !~ /"seq"/)
	{
		sysread($socket, $answer, 65536, length($answer)) or croak "no answer: $answer";
	}
	return;
}

1;
