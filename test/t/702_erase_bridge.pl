# outbox.erase() on a sidecar erases its source, and holds for a restored source, a restored sidecar and a new one.

use strict;
use warnings;

use OutboxBridge;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('sidecar', nats => $nats);
my $source = new_source('source');
my $WITH_DATA = q{SELECT string_agg(event_type, ' ' ORDER BY position) FROM outbox.events WHERE payload IS NOT NULL};

sub copy_data
{
	my ($server) = @_;

	$server->stop;
	system('cp', '-a', $server->data_dir, $server->data_dir . '.copy') == 0 or die 'cp';
	return $server->start;
}

sub restore_data
{
	my ($server) = @_;
	my $data = $server->data_dir;

	$server->stop;
	rename($data, "$data.old") and rename("$data.copy", $data) or die "rename: $!";
	return $server->start;
}

put($source, 'ann', 'first'), put($source, 'bob', 'kept');
bridge_to($node, 'postgres', $source);
wait_logged($node, 'postgres', 'first kept') && wait_published($node, 'postgres') or die 'not published';
source_sql($source, 'owner', 'ANALYZE outbox.source_event');
copy_data($_) foreach $source, $node;

is($node->safe_psql('postgres', q{SELECT place, remaining FROM outbox.erase('order', 'ann') WHERE place ~ '^s' ORDER BY 1}),
	"source|0\nstream OUTBOX|0", 'the source confirms the erasure');
ok(wait_source($source, 'kept'), 'it has only the other aggregate');
is(source_sql($source, 'owner', q{SELECT string_agg(attname, ' ') FROM pg_stats WHERE tablename = 'source_event' AND attname IN ('n', 'headers', 'payload')}),
	'n', 'and no samples of the data');

restore_data($node);
ok(wait_for_query($node, 'postgres', $WITH_DATA, expected => 'kept'), 'a restored sidecar learns of the erasure');

restore_data($source);
put($source, 'ann', 'later');
ok(wait_source($source, 'kept later'), 'a restored source is erased again');
ok(wait_logged($node, 'postgres', 'first kept later'), 'the reread adds only the later event');

$node->safe_psql('postgres', 'SELECT outbox.unbridge(); CREATE DATABASE next');
$node->safe_psql('next', 'CREATE EXTENSION outbox');
wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type ~ 'bridge'});
end_lease($source);
bridge_to($node, 'next', $source);
ok(wait_logged($node, 'next', 'kept later'), 'a new sidecar gets no erased event');
is($node->safe_psql('next', 'SELECT aggregate_id, at_source FROM outbox.erasures'), 'ann|t', 'and has the record');

check_no_crash($node);
done_testing();
