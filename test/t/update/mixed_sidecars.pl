# The last release's sidecar and a new one take that release's source from each other under traffic, directly and
# through PgBouncer. Then the kit is updated too early, while the release's sidecar works. At last that one is updated.
# All the while, they fill a queue.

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

my $from = newest_release();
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

sub published_since
{
	my ($node, $time) = @_;

	return split(/\n/, $node->safe_psql('postgres', "SELECT event_id FROM outbox.events WHERE published_at > '$time'"));
}

owner(release_kit($from));
owner(q{SELECT outbox.grant_producer('app'), outbox.grant_bridge('sidecar')});
owner(q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', max_waiting => 100000)});
note_cheap_pages($source);
start_traffic($source, @$_) foreach [ 1, 0.02 ], [ 3, 0.07 ];
point($old, $direct);
publishes($old, 'at first');
point($new, $pooled);

hand_over($old, $new, 'fast', 'after a stop of the release');
reads_traffic_cheaply("on the release's kit");
hand_over($new, $old, 'immediate', 'after a crash behind PgBouncer');
point($new, $direct);
hand_over($old, $new, 'immediate', 'after a crash of the release');
reads_traffic_cheaply('after a crash of the release');
point($old, $pooled);
hand_over($new, $old, 'fast', 'after a stop');
wait_bridge($new, 'postgres', q{state = 'waiting'}) or die 'no spare';
unlike(slurp_file($old->logfile), qr/cannot read its source/, "no call of the release's sidecar has failed");

# The stream would hide a repeated event for two minutes, so the logs are compared.
my $began = owner('SELECT clock_timestamp()');
my $cure = 'Update the sidecar to version ' . kit_version();
my $receipt = 'SELECT max(id) FROM outbox.source_receipt';

reads_traffic_cheaply("with the release's sidecar");
run_kit($source);
like(owner('SELECT verdict, remedy FROM outbox.health()'), qr/^critical\|Update the sidecar/,
	'the source says at once that the sidecar is outdated');
ok(wait_bridge($old, 'postgres', "last_error ~ '$cure'"), 'the sidecar shows the cure');
ok(wait_until(60, sub { slurp_file($old->logfile) =~ /cannot read its source: .*\Q$cure/ }), 'and logs it');
ok( wait_until(20, sub { my $last = owner($receipt); !within(2, sub { owner($receipt) != $last }) }),
	'it does not renew its lease');
is(state_of($new), 'waiting', 'the spare waits for the end of that lease');
end_lease($source);
publishes($new, 'as the updated spare');
reads_traffic_cheaply("after the kit's update, without a new grant");
ok(wait_until(60, sub { owner('SELECT reason FROM outbox.health()') !~ /sidecar_silent/ }), "the source's alarm ends");

my %is_published = map { $_ => 1 } published_since($old, $began);

cmp_ok(scalar(keys %is_published), '>', 0, "the release's sidecar has published until it was refused");
is(scalar(grep { $is_published{$_} } published_since($new, $began)), 0, 'its successor repeats none of those events');

# With the new library and the release's SQL objects, a sidecar reads nothing and leaves the source to the other.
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
ok(wait_for_query($source, 'shop', 'SELECT count(*) >= (SELECT count(*) FROM outbox.source_event)
	FROM outbox.queued_message'), 'the queue is filled');
is( owner('SELECT event_id FROM outbox.queued_message ORDER BY (message).aggregate_id, id'),
	owner('SELECT event_id FROM outbox.source_event ORDER BY aggregate_id, n'),
	'it has each event once, in order');
unlike(slurp_file($new->logfile), qr/cannot read its source/, 'no call of the new sidecar has failed');

check_no_crash($_) foreach $source, $old, $new;
done_testing();
