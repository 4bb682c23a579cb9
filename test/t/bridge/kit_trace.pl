# The kit's outbox.trace() tells a source's owner what the source knows of an event.

use strict;
use warnings;

use OutboxBridge;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start(max_payload => 4096);
my $node = new_cluster('main', nats => $nats, initdb => [ '--encoding=UTF8', '--locale=C' ]);
add_source($node);

sub owner { return source_sql($node, 'owner', $_[0]) }

sub traces
{
	my ($id, $pattern, $name) = @_;
	my $rows;

	wait_until(30, sub { ($rows = owner("SELECT fact, value FROM outbox.trace('$id')")) =~ $pattern });
	return like($rows, $pattern, $name);
}

traces(owner('SELECT gen_random_uuid()'), qr/\Astate\|not in the source\z/, 'an unknown event');
my $id = owner(q{SELECT outbox.enqueue('order', '1', 'placed', '"secret"')});
traces($id, qr/\Aevent\|placed of order 1\nstate\|pending\nwaits for\|a sidecar to read it\z/, 'an unread event');
owner(q{SELECT outbox.grant_monitor('app')});
like(($node->psql('shop', "SELECT outbox.trace('$id')", extra_params => [ '-U', 'app' ]))[2], qr/permission denied/,
	'a role that cannot read events may not ask');

bridge_to($node, 'postgres', $node);
owner("SELECT outbox.inbox_accept('billing', '$id')");
traces($id, qr/\nstate\|finished\naccepted by\|billing\z/, 'a published event, and who has accepted it');
is($node->safe_psql('postgres', "SELECT value FROM outbox.trace('$id') WHERE fact = 'stream'"), 'OUTBOX',
	'the sidecar knows its stream');

$id = owner(q{SELECT outbox.enqueue('order', '2', 'placed', '{}', not_before => 'infinity')});
traces($id, qr/state\|pending\nwaits for\|its not_before\nwaits for\|the sidecar \(/, 'read, but not published');

$id = owner(q{SELECT outbox.enqueue_text('big', '1', 'placed', repeat('x', 9000))});
traces($id, qr/state\|failed\nattempts\|1\nlast error\|.+\nwaits for\|outbox\.redrive/, 'a dead letter');
$node->safe_psql('postgres', q{SELECT outbox.pause('big')});
$node->safe_psql('postgres', "SELECT outbox.redrive(event_id => '$id')");
traces($id, qr/state\|pending\n/, 'a redriven event');
$node->safe_psql('postgres', "SELECT outbox.discard('too large', event_id => '$id')");
traces($id, qr/state\|discarded or erased\z/, 'a discarded event');

$node->safe_psql('postgres', q{CREATE DATABASE latin TEMPLATE template0 ENCODING 'LATIN1'});
$node->safe_psql('latin', '\i ' . kit_file());
$id = $node->safe_psql('latin', q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
my $saved = unpack('H*', '{"last_error": "no € here"}');
is($node->safe_psql('latin', "INSERT INTO outbox.source_failure VALUES (1, '\\x$saved');
	SELECT value FROM outbox.trace('$id') WHERE fact = 'last error'"), 'no ___ here',
	"an error that the source's encoding cannot hold");

check_no_crash($node);
done_testing();
