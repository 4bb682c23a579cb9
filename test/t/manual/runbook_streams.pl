# The steps of docs/recovery.md for backups, archives and promoted mirrors, with the manual's permissions.
# verify/repair_beside_a_twin.pl draws losses and readers.

use strict;
use warnings;

use OutboxArchive;
use OutboxDocs qw(page_text);
use OutboxLoss;
use OutboxRunbook;
use OutboxStreams;
use OutboxTest;
use Test::More;

my $directory = archive_directory();
my $nats = start_nats($ENV{NEWER_NATS_SERVER} || undef, qw(OUTBOX OUTBOX_MIRROR));
my $node = open_shop($nats, extra => "outbox.archive_directory = '$directory'");
my $of_streams = '^(paused|stream_)';

# Returns the number of messages and of different events.
sub contents
{
	my ($stream) = @_;
	my @ids = map { $_->{headers}{'ce-id'} } $nats->dump($stream);
	my %ids = map { $_ => 1 } @ids;

	return @ids . ' ' . keys %ids;
}

# ------------------------------------------------- it is restored from its backup

my ($pause, $resume) = steps('The stream is restored from its backup');
my (undef, $end_doubts) = steps('The stream is lost');

events(13);
has_handled(13, 'at first');

my $backup = snapshot($nats, 'OUTBOX');

events(4);
has_handled(18, 'after the backup');
marked($nats, 'OUTBOX');
operate($pause);
ok(wait_state($node, 'shop', 'paused'), 'restored: the relay pauses');
wipe($nats);
reports('paused stream_trouble', 'restored: health() misses the stream', $of_streams);
sql(q{SELECT outbox.enqueue('order', '1', 'shipped', '{}')});
is(restore_snapshot($nats, $backup), '', 'restored: no stream is in the way of the backup');
reports('paused stream_lost_events', 'restored: health() says that it lacks events', $of_streams);
operate($resume);
has_handled(20, 'restored');
is(contents('OUTBOX'), '21 21', 'restored: the stream has each event once');
operate($end_doubts);
reports('ok', 'restored: all is well again');

# The relay was quicker than the operator, and has published to a new stream.
marked($nats, 'OUTBOX');
wipe($nats);
events(2);
operate($pause);
ok(wait_state($node, 'shop', 'paused'), 'restored late: the relay pauses');
$nats->tool('delete', 'OUTBOX');
$node->reload;
reports('paused stream_lost_events stream_trouble', 'restored late: the new stream is gone', $of_streams);
is(restore_snapshot($nats, $backup), '', 'restored late: the backup replaces it');
reports('paused stream_lost_events', 'restored late: the relay sees the stream', $of_streams);
operate($resume);
is(contents('OUTBOX'), '23 23', 'restored late: the stream has each event once');

# ------------------------------------------------ events that the log no longer has

sql(q{SELECT outbox.unsubscribe('OUTBOX', 'billing')});
ok(wait_until(30, sub { operate(q{SELECT count(*) FROM outbox.purge(older_than => '0') WHERE action = 'kept'}) == 0 }), 'retention archives all events');
events(3);
marked($nats, 'OUTBOX');
wipe($nats);

my $archived = 'removed 23 events between positions 1 and 23, .*archive_files';
alarmed('OUTBOX', $archived, 'archived: the alarm names these events and their archive');
my (undef, $result, $warning) = $node->psql('shop', "SET ROLE ops;\n" . sql(q{SELECT remedy FROM outbox.stream_losses}), on_error_die => 1);
is($result, 'OUTBOX|3|3|0|0|0|0|3', 'archived: the remedy repairs the others');
like($warning, qr/WARNING: .*$archived/, 'archived: and names them too');

my $recipe = (steps('Events that the log no longer has'))[0] =~ s{/var/lib/outbox-archive}{$directory}r;
my $config = stream_config($nats, 'OUTBOX');

foreach my $limit (qw(max_msgs max_bytes max_msgs_per_subject))
{
	make_stream($nats, 'OUTBOX', %$config, verb => 'UPDATE', $limit => 100_000);
	like(($node->psql('shop', $recipe))[2], qr/ERROR: .*"OUTBOX" has max_msgs/, "archived: the recipe refuses a stream that has just got $limit");
}
is(contents('OUTBOX'), '3 3', 'archived: and sends nothing');
make_stream($nats, 'OUTBOX', %$config, verb => 'UPDATE');
$nats->stop;
wait_state($node, 'shop', 'not connected') or die 'the relay is still connected';
like(($node->psql('shop', $recipe))[2], qr/ERROR: .*"OUTBOX" .*not known/, 'archived: it also refuses while the limits are not known');
$nats->restart;
wait_relay($node, 'shop') or die 'the relay has not connected';
sql($recipe);
is(contents('OUTBOX'), '26 26', 'archived: the recipe sends them');

# ------------------------------------------------------------- a mirror is promoted

sub move_subscription
{
	my ($steps) = page_text('docs/recovery.md') =~ /^When events move to another stream:\n\n(.*?)\n\n/ms;
	my ($share) = $steps =~ /`(outbox\.alter_subscription\(.*?\))`/;

	sql("SELECT outbox.subscribe('ORDERS', 'billing', 'public.handle'), $share" =~ s/ORDERS/OUTBOX_MIRROR/gr);
	sql(q{SELECT outbox.unsubscribe('OUTBOX', 'billing')}) if $steps =~ /Unsubscribe from the old stream/;
	return;
}

SKIP:
{
	skip('this nats-server cannot promote a mirror', 1) if $nats->minor_version < 12;
	my ($name_it, $go_on) = steps('A mirror is promoted');

	sql(q{SELECT outbox.subscribe('OUTBOX', 'billing', 'public.handle')});
	wait_for_query($node, 'shop', 'SELECT count(*) = 26 FROM handled');
	make_stream($nats, 'OUTBOX_MIRROR', mirror => { name => 'OUTBOX' });
	ok(wait_until(30, sub { stored($nats, 'OUTBOX_MIRROR') == 26 }), 'a mirror');
	events(2);
	ok(wait_until(30, sub { stored($nats, 'OUTBOX_MIRROR') == 28 }), 'follows');
	# From here on it copies nothing, so it lacks the last events.
	make_stream($nats, 'OUTBOX_MIRROR', verb => 'UPDATE', subjects => ['nothing']);
	events(3);
	operate('SELECT outbox.pause()');
	ok(wait_state($node, 'shop', 'paused'), 'promoted: the relay pauses');
	$nats->tool('delete', 'OUTBOX');
	make_stream($nats, 'OUTBOX_MIRROR', verb => 'UPDATE', subjects => ['outbox.>']);
	sql($name_it);
	reports('paused stream_lost_events', 'promoted: health() reports the old stream', $of_streams);
	move_subscription();
	# This closes the range, so the next event is in another one.
	operate(q{SELECT outbox.purge(older_than => '0')});
	operate($go_on);
	events(1);
	is(contents('OUTBOX_MIRROR'), '32 32', 'promoted: the mirror has each event once');
	reports('ok', 'promoted: all is well again');
	wait_until(30, sub { sql('SELECT count(DISTINCT event_id) FROM handled') == 32 });
	is(sql('SELECT count(*) FROM handled'), 32, 'promoted: the moved subscription has handled each event once');
	sql(q{SELECT outbox.unsubscribe('OUTBOX_MIRROR', 'billing')});

	# Of the 9 events in the log, the promoted stream has acknowledged only the last.
	marked($nats, 'OUTBOX_MIRROR');
	$nats->tool('delete', 'OUTBOX_MIRROR');
	$node->reload;
	alarmed('OUTBOX_MIRROR', '', 'lost in turn: health() says so');
	operate('SELECT outbox.verify(from_position => 32, repair => true)');
	operate('SELECT outbox.verify()');
	is(losses(), 'OUTBOX_MIRROR:1', 'lost in turn: the alarm stays while events of the former stream are missing');
	operate(q{SELECT outbox.purge(older_than => '0')});
	is(sql('SELECT count(*) FROM outbox.events'), 9, 'lost in turn: purge keeps them');
	run_remedy();
	is(contents('OUTBOX_MIRROR'), '9 9', 'lost in turn: the remedy sends them');
	reports('ok', 'lost in turn: which ends the alarm');
}

unlike($nats->log_content, qr/Violation/, "the manual's permissions cover everything");
check_no_crash($node);
done_testing();
