# A "duplicate" for an event that was never sent before is reported. One for a repetition is not.

use strict;
use warnings;

use OutboxErrors;
use OutboxLife;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
$nats->tool('create', 'INTEREST', 'interest.>', '--interest');
my $node = new_cluster('main', nats => $nats, extra => "outbox.retry_base_delay = 20ms\noutbox.retry_max_delay = 100ms\noutbox.ack_timeout = 30s");
my $db = 'postgres';
ok(wait_relay($node, $db), 'a relay');

my $id = '11111111-1111-4111-8111-111111111111';
my $mark = log_mark($node);
my $counted = q{SELECT count FROM outbox.stat_errors WHERE class = 'duplicate'};
$nats->tool('publish', 'outbox.earlier', 'another payload', '-H', "Nats-Msg-Id=$id");
enqueue($node, $db, 'reused', 'e1', event_id => "'$id'");
enqueue($node, $db, 'reused', 'e2');
is_in_the_end($node, $db, 'reused', 'e1=published e2=published', 'an id that the stream knows holds nothing up');
like(event_row($node, $db, 'reused', 'e1'), qr/^published\|1\|.*already has a message with this id, at sequence \d+/, 'the event says what happened');
is($node->safe_psql($db, $counted), 1, 'it is counted');
is(scalar(my @lines = log_lines($node, $mark, qr/WARNING: .*$id.*duplicate/)), 1, 'it is logged once');
is($node->safe_psql($db, q{SELECT concat_ws(' ', verdict, reason) FROM outbox.health()}), 'warning events_deduplicated', 'health shows it');
$node->safe_psql($db, 'SELECT outbox.reset_stats()');
is($node->safe_psql($db, 'SELECT verdict FROM outbox.health()'), 'ok', 'until the counters are reset');

# A handler in another database passes its message's id on.
$node->safe_psql($db, 'CREATE DATABASE billing');
$node->safe_psql('billing', 'CREATE EXTENSION outbox');
foreach my $case ([ 'a', 'paid', 'published' ], [ 'a', 'invoiced', 'failed' ], [ 'invoice', 'paid', 'failed' ])
{
	my ($aggregate_type, $type, $state) = @$case;
	my $name = "$aggregate_type $type";

	enqueue($node, $db, $name, 'paid', event_id => "md5('$name')::uuid");
	is_in_the_end($node, $db, $name, 'paid=published', 'an event is published');
	$node->safe_psql('billing', "SELECT outbox.enqueue('$aggregate_type', '$name', '$type', '{}', event_id => md5('$name')::uuid)");
	is_in_the_end($node, 'billing', $name, "$type=$state", "its id for $name in another database: $state");
}
like(event_row($node, 'billing', 'a invoiced', 'invoiced'), qr/another event has this id: "a paid" at sequence \d+/, 'the dead letter names the other event');
my ($discard) = ($node->psql('billing', 'SELECT outbox.redrive()'))[2] =~ /cannot redrive.*Then run (.*?;)/s;
$node->safe_psql('billing', q{SELECT outbox.enqueue('a', 'a invoiced', 'again', '{}');} . ($discard // 'a redrive was not refused'));
is_in_the_end($node, 'billing', 'a invoiced', 'invoiced=failed again=published', 'its advice works');
ok(wait_for_query($node, 'billing', 'SELECT count(*) = 0 FROM outbox.dead_letters'), 'and leaves no dead letter');

# The denial ends the wait for the message, so this takes no ack_timeout.
my $narrow = OutboxNats->start(
	user => 'relay', password => 'p',
	authorization => 'users = [ { user: relay, password: p, permissions: { publish: { deny: "$JS.API.STREAM.MSG.GET.>" } } } ]');
alter_system($node, "outbox.nats_url = '" . $narrow->url . "'");
foreach my $name ($db, 'billing')
{
	ok(wait_for_query($node, $name, "SELECT server ~ ':@{[ $narrow->port ]}' AND state = 'active' FROM outbox.status() WHERE database = current_database()"), 'another server');
	enqueue($node, $name, 'unread', $name, event_id => "md5('unread')::uuid");
	is_in_the_end($node, $name, 'unread', "$name=published", "$name: without the permission to read, the acknowledgement stands");
}
$node->safe_psql($db, 'DROP DATABASE billing (FORCE)');

alter_system($node, "outbox.nats_url = '" . $nats->url . "'", q{outbox.ack_timeout = '200ms'});
ok(wait_for_query($node, $db, "SELECT server ~ ':@{[ $nats->port ]}' AND state = 'active' FROM outbox.status() WHERE database = current_database()"), 'the first server');
ok(wait_for_query($node, $db, 'SELECT connects > 0 FROM outbox.stat_relays') && wait_relay($node, $db), 'the relay has a short timeout');
$nats->freeze;
enqueue($node, $db, 'repeated', 'e1');
ok(wait_for_query($node, $db, q{SELECT count(*) > 0 FROM outbox.stat_errors WHERE class = 'unknown'}), 'an event times out');
$nats->thaw;
is_in_the_end($node, $db, 'repeated', 'e1=published', 'and is sent again');
is($node->safe_psql($db, $counted), '', 'a repetition of our own is not reported');

# A cluster's leader that is shutting down refuses a message that its replicas have, and store later.
my $closing = respond($nats, 'closing.x', '{"error":{"code":503,"err_code":10077,"description":"store is closed"},"stream":"OUTBOX","seq":0}');
alter_system($node, q{outbox.ack_timeout = '30s'});
enqueue($node, $db, 'refused', 'e1', subject => "'closing.x'");
ok(wait_for_query($node, $db, q{SELECT count(*) > 0 FROM outbox.stat_errors WHERE code = 10077}), 'a closing stream refuses an event');
# The second responder starts first. An attempt that got no answer would excuse the duplicate, too.
my $stored = respond($nats, 'closing.x', '{"stream":"OUTBOX","seq":1,"duplicate":true}');
stop_responding($closing);
is_in_the_end($node, $db, 'refused', 'e1=published', 'and has it at the next attempt');
is($node->safe_psql($db, $counted), '', 'which is not reported either');
stop_responding($stored);

# Up to 2.10.18, a stream with interest retention remembers sequence 0 for what it has accepted and nobody wanted.
$id = '22222222-2222-4222-8222-222222222222';
$nats->tool('publish', 'interest.x', 'x', '-H', "Nats-Msg-Id=$id");
alter_system($node, q{outbox.stream = 'INTEREST'});
ok(wait_for_query($node, $db, q{SELECT stream = 'INTEREST' AND state = 'active' FROM outbox.status()}), 'a stream with interest retention');
enqueue($node, $db, 'unwanted', 'e1', event_id => "'$id'", subject => "'interest.x'");
is_in_the_end($node, $db, 'unwanted', 'e1=published', 'its "duplicate" counts, although it has no consumers');

check_no_crash($node);
done_testing();
