# A release's sidecar and a new one take a source from each other under traffic, first on the release's kit and then on
# the new one, directly and through PgBouncer. At last the release's sidecar is updated.
#
# Runs for each release since 1.3.0.

use strict;
use warnings;

use OutboxBridge;
use OutboxCheapRead;
use OutboxExamples qw(find_pooler start_pooler);
use OutboxRelease;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $from = release_to_update();
my $install = release_install($from);

plan skip_all => 'no PgBouncer (Debian: pgbouncer)' if !find_pooler();
my $nats = OutboxNats->start;
my $source = new_source('source', kit => 0, extra => 'log_statement = none');
my $old = new_cluster('old', nats => $nats, install_path => $install->{path});
my $new = new_cluster('new', nats => $nats);
my $direct = source_conninfo($source);
my $pooled = 'host=127.0.0.1 dbname=shop user=sidecar port='
  . start_pooler($source, 'shop', 'sidecar', { pool_size => 2, auth_type => 'trust' });

sub owner { return source_sql($source, 'owner', $_[0]) }
sub point { my ($node, $conninfo) = @_; return $node->safe_psql('postgres', "SELECT outbox.bridge('$conninfo')") }

sub publishes
{
	my ($node, $name) = @_;
	my $count = $node->safe_psql('postgres', 'SELECT count(published_at) FROM outbox.events');
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	return ok(wait_published($node, 'postgres', $count + 50), "$name: the " . $node->name . ' sidecar publishes');
}

sub reads_traffic_cheaply { return reads_cheaply($source, $_[0], sub { }) }

# The holder stops or crashes, and comes back as a spare.
sub hand_over
{
	my ($holder, $spare, $mode, $name) = @_;
	my $stop = sub { $holder->stop($mode) };

	wait_bridge($spare, 'postgres', q{state = 'waiting'}) or die 'no spare';
	$mode eq 'immediate' && $holder == $new ? during_cheap_read($source, $name, $stop, sub { }) : $stop->();
	if ($mode eq 'immediate')
	{
		# A call that was under way may still renew the lease.
		wait_until(60, sub { end_lease($source); within(1, sub { state_of($spare) eq 'active' }) });
	}
	publishes($spare, $name);
	return $holder->start;
}

sub state_of { return $_[0]->safe_psql('postgres', 'SELECT state FROM outbox.bridge_status') }

owner(release_kit($from));
owner(q{SELECT outbox.grant_producer('app'), outbox.grant_bridge('sidecar')});
note_cheap_pages($source);
start_traffic($source, @$_) foreach [ 1, 0.02 ], [ 3, 0.07 ];
point($old, $direct);
publishes($old, 'at first');
point($new, $pooled);

hand_over($old, $new, 'fast', "on the release's kit");
run_kit($source);
reads_traffic_cheaply("after the kit's update, without a new grant");
hand_over($new, $old, 'immediate', 'after a crash behind PgBouncer');
point($new, $direct);
hand_over($old, $new, 'immediate', 'after a crash of the release');
reads_traffic_cheaply('after a crash of the release');
point($old, $pooled);
hand_over($new, $old, 'fast', 'after a stop');

# With the new library and the release's SQL objects, a sidecar reads nothing and leaves the source to its spare.
wait_bridge($new, 'postgres', q{state = 'waiting'}) or die 'no spare';
install_current($install);
my $logged = 'SELECT count(*) FROM outbox.log';

$old->restart;
my $before = $old->safe_psql('postgres', $logged);
publishes($new, 'before ALTER EXTENSION');
is($old->safe_psql('postgres', $logged), $before, 'the other one has read nothing meanwhile');
$old->safe_psql('postgres', 'ALTER EXTENSION outbox UPDATE');
hand_over($new, $old, 'fast', 'after ALTER EXTENSION');
reads_traffic_cheaply('after ALTER EXTENSION');

stop_traffic($source);
ok(wait_finished($source), 'all events are finished');
stream_equals_source($nats, $source, 'in the end');
unlike(slurp_file($_->logfile), qr/cannot read its source/, 'no call of the ' . $_->name . ' sidecar has failed')
  foreach $old, $new;

check_no_crash($_) foreach $source, $old, $new;
done_testing();
