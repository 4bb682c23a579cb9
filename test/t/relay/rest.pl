# Relays without work rest: no timer wakes them. Whatever they are needed for
# does, at once, and one that stands still at rest is found out by its lease once
# there is work for it.

use strict;
use warnings;

use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(sleep time);

# Longer than the interval of the watermark, as the default is.
my $lease = 2.5;
my $longer_than_lease = $lease + 1;
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats,
	extra => "outbox.lease_ttl = '${lease}s'\noutbox.workers = 2\njit = off\nlog_statement = none\nautovacuum = off");
my $db = 'postgres';
my @relays;

sub relays
{
	return split(/\n/, $node->safe_psql($db, q{SELECT pid FROM outbox.status() WHERE slots > 0 ORDER BY relay}));
}

# Wake-ups of a relay's main thread so far; none if it has gone.
sub wake_ups
{
	my ($pid) = @_;

	return (eval { slurp_file("/proc/$pid/status") } // '') =~ /^voluntary_ctxt_switches:\s*(\d+)/m;
}

# Whether neither relay wakes up for longer than a lease; @relays are these two then. Until it
# rests, a relay leaves if its timer is late by a sixth of its lease, and another one comes.
sub wait_rest
{
	my ($before, $since) = ('', time());

	return wait_until(30, sub {
		my @counts = map { wake_ups($_) } @relays;

		@relays = relays() if @counts != 2;
		$since = time() if @counts != 2 || "@relays @counts" ne $before;
		$before = "@relays @counts";
		return time() - $since > $longer_than_lease;
	});
}

# One event in each of 128 aggregates, so in slots of both relays.
sub enqueue
{
	my ($type) = @_;

	$node->safe_psql($db, "SELECT count(outbox.enqueue('rest', i::text, '$type', '1')) FROM generate_series(1, 128) i");
	return "SELECT count(*) = 128 FROM outbox.events WHERE event_type = '$type' AND publish_state = 'published'";
}

ok(wait_until(20, sub { relays() == 2 }), 'two relays');
ok(wait_for_query($node, $db, enqueue('first')), 'at work');
ok(wait_rest(), 'nothing wakes them when there is nothing to do');

# ---------------------------------------------------------------- what ends a rest

my $condition = enqueue('second');
ok(wait_for_query($node, $db, $condition, timeout => 5), 'a commit does');
is(join(' ', relays()), "@relays", 'still the same relays');
ok(wait_rest(), 'they rest again');
$node->safe_psql($db, "BEGIN; SELECT outbox.enqueue('rest', '1', 'prepared', '1'); PREPARE TRANSACTION 'rest'");
sleep($longer_than_lease);
$node->safe_psql($db, "COMMIT PREPARED 'rest'");
ok( wait_for_query($node, $db, q{SELECT publish_state = 'published' FROM outbox.events WHERE event_type = 'prepared'}, timeout => 10),
	'so does the end of a prepared transaction');
ok(wait_rest(), 'they rest again');
$node->safe_psql($db, "BEGIN; SELECT outbox.enqueue('rest', '1', 'lost', '1'); ROLLBACK");
ok( wait_for_query($node, $db, 'SELECT max(w.position) = outbox.last_position() FROM outbox.watermark w', timeout => 10),
	'a rollback leaves a gap, which is passed');
ok(wait_rest(), 'they rest again');

# ------------------------------------------------------------ one that stands still

my $log_start = -s $node->logfile;
kill('STOP', $relays[0]) or die "could not stop a relay: $!";
sleep($longer_than_lease);
unlike(slurp_file($node->logfile, $log_start), qr/has not renewed/, 'nobody minds that a relay at rest stands still');
$condition = enqueue('third');
ok(wait_for_query($node, $db, $condition, timeout => 15), 'until there is work for it: others publish its events');
ok(wait_until(10, sub { slurp_file($node->logfile, $log_start) =~ /has not renewed its lease/ }), 'because its lease has run out');
kill('CONT', $relays[0]);
ok(wait_until(10, sub { slurp_file($node->logfile, $log_start) =~ /outbox relay \d+ leaves: / }), 'when it goes on it leaves');
is($nats->info('OUTBOX')->{messages}, 3 * 128 + 1, 'each event is once in the stream');

check_no_crash($node);
done_testing();
