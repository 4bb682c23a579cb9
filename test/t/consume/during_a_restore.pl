# nats-server 2.15 shows a stream while it still fills it from a backup. A subscription that connects meanwhile sees
# fewer messages at its first look than at its next. It has handled the others before, so they are not missed.

use strict;
use warnings;

use OutboxLoss;
use OutboxProxy;
use OutboxRunbook;
use OutboxStreams qw(ask stored);
use OutboxTest;
use Test::More;

my ($pause, $repair) = steps('The stream is restored from its backup');
my $nats = start_nats($ENV{NEWER_NATS_SERVER} || undef, 'OUTBOX');
my $proxy = OutboxProxy->start(target => $nats->port, delay_ms => 100);
my $node = open_shop($nats, extra => "outbox.nats_url = '@{[ $proxy->url ]}'");
my $mode = 'cut';

sub has_restored_consumer
{
	return (ask($nats, 'CONSUMER.INFO.OUTBOX.billing')->{config}{deliver_policy} // '') eq 'all';
}

# Lets the subscription look at a part of the stream, and holds it up once it has deleted the backup's consumer.
sub steer
{
	if ($mode eq 'cut' && stored($nats, 'OUTBOX') > 0)
	{
		$proxy->mode($mode = 'delay');
	}
	# The server gives up a restore that gets no data for a few seconds, so the next piece must not wait for long.
	if ($mode eq 'delay' && within(0.5, sub { !has_restored_consumer() }))
	{
		$proxy->mode($mode = 'stall');
	}
	return;
}

# The server unpacks a megabyte at a time, and these events fill more than two.
sql(<<'SQL');
SELECT count(outbox.enqueue('order', i::text, 'placed', p.payload))
FROM generate_series(1, 30) i, (SELECT jsonb_agg(gen_random_uuid()) FROM generate_series(1, 2000)) p(payload)
SQL
has_handled(30, 'at first');

my $backup = snapshot($nats, 'OUTBOX');

has_handled(31, 'after the backup');
operate($pause);
wait_state($node, 'shop', 'paused') or die 'the relay does not pause';
$proxy->mode($mode);
wipe($nats);
is(restore_snapshot($nats, $backup, \&steer), '', 'the backup is restored');
$proxy->mode('forward');
SKIP:
{
	skip 'only nats-server 2.15 is known to show an unfinished restore', 2 if $nats->minor_version != 15;
	isnt($mode, 'cut', 'the stream had messages before the restore ended');

	# The server does not wait for a slow machine.
	skip 'the subscription came too late for the unfinished restore', 1 if $mode ne 'stall';
	pass("the subscription deleted the backup's consumer meanwhile");
}
reports('stream_lost_events', 'the relay notices the loss', '^(not_connected|stream_)');
operate($repair);
has_handled(32, 'restored');
is(sql('SELECT missed, doubts > 0 FROM outbox.subscriptions'), '0|t', 'no message counts as missed');

check_no_crash($node);
done_testing();
