# A large range's files are freed in steps after the commit that removes it: not
# before, in nobody's way, and to the last byte however the cleaner ends.

use strict;
use warnings;

use OutboxArchive;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_test_points();
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats,
	extra => "outbox.retention = -1\njit = off\nrestart_after_crash = on\nfsync = on\nautovacuum = off\nshared_buffers = 64MB");
my $db = 'postgres';
my $events = 40000;    # twice what is counted in a step
create_test_points($node, $db);

# Returns the range's file, and a handle of it as an idle session may have one.
sub fill
{
	$node->safe_psql($db, "SELECT count(outbox.enqueue_text('order', i::text, 'E', repeat('x', 190))) FROM generate_series(1, $events) i");
	wait_drained($node, $db, timeout => 120) or die 'not published';
	my $path = $node->data_dir . '/' . $node->safe_psql($db, 'SELECT pg_relation_filepath(tableoid) FROM outbox.log LIMIT 1');
	open(my $file, '<', $path) or die "$path: $!";
	return ($path, $file);
}

# Returns the cleaner that stands at the point, and the session that waits for it.
sub purge_until
{
	my ($point) = @_;
	my $session = $node->background_psql($db, on_error_stop => 0);

	arm($node, $db, $point);
	$session->query_until(qr/sent/, "\\echo sent\nSELECT FROM outbox.purge(older_than => '0');\n");
	wait_at_point($node, $db, $point) or die "no cleaner at $point";
	return (working_cleaner($node, $db), $session);
}

sub crash
{
	my ($cleaner, $session) = @_;

	kill('KILL', $cleaner);
	$session->{run}->finish;
	wait_for_query($node, $db, 'SELECT true') && wait_relay($node, $db, timeout => 60) or die 'the server is not back';
	return;
}

sub events_left { return $node->safe_psql($db, 'SELECT count(payload) FROM outbox.log') }

my ($path, $file) = fill();
crash(purge_until('retire-emptied'));
is(events_left(), $events, 'killed before the commit: all events are there');
crash(purge_until('reclaim'));
is(events_left(), 0, 'killed after it: none is');
is((stat($file))[3], 0, 'and the file has no name that would keep its space');

foreach my $how ('left alone', 'terminated')
{
	($path, $file) = fill();
	my $size = -s $file;
	my ($cleaner, $session) = purge_until('reclaim');

	is($size - (stat($file))[7], 4 * 1024 * 1024, "$how: one step has freed 4 MB");
	ok(-z $path, "$how: an empty file keeps the name until the next checkpoint");
	is(events_left(), 0, "$how: the events have gone, and readers don't wait");
	is($node->psql($db, 'CHECKPOINT'), 0, "$how: a checkpoint finds nothing amiss");
	kill('TERM', $cleaner) if $how eq 'terminated';
	release($node, $db, 'reclaim');
	$session->quit;
	ok(wait_until(10, sub { -z $file }), "$how: all of it is freed");
}
is($node->safe_psql($db, 'SELECT events, last_position - first_position + 1 FROM outbox.purges'), join("\n", ("$events|$events") x 3),
	'each range was counted');
is_deeply([ glob($node->data_dir . '/base/*/pgsql_tmp_*') ], [], 'no file is left over');
check_no_crash($node, allow => qr/terminated by signal 9/);
done_testing();
