# Subscriptions to several streams can share an inbox, and a subscription can skip the server's markers.

use strict;
use warnings;

use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);

sub event { my ($subject, $number) = @_; return [ $subject, "ce-id: 00000000-0000-4000-8000-00000000000$number\r\n", '{}' ] }
sub effects { return sql(q{SELECT string_agg(subject, ' ' ORDER BY n) FROM effects}) }

sub has_reached
{
	my ($stream, $position) = @_;

	return wait_for_query($node, 'postgres', "SELECT position FROM outbox.subscriptions WHERE stream = '$stream'", expected => $position)
	  || die "the subscription to $stream does not reach $position";
}

prepare_handler($node);
prepare_publishing($node, $nats);
$nats->api("STREAM.CREATE.\U$_", qq({"name": "\U$_\E", "subjects": ["$_.>"]})) foreach qw(s t);
publish_messages(event('s.old', 1), event('t.old', 1), event('t.new', 2));
subscribe();
has_reached('S', 1);
sql(q{
	BEGIN;
	SELECT outbox.subscribe('T', 'd', 'public.handle'), outbox.alter_subscription('T', 'd', inbox => 'S/d');
	COMMIT});
has_reached('T', 2);
is(effects(), 's.old t.new', 'an event that arrives in both streams is handled once');

sql(q{SELECT outbox.unsubscribe('S', 'd', forget => true); SELECT outbox.alter_subscription('T', 'd', inbox => 'billing')});
publish_messages(event('t.again', 1), [ 't.marker', "Nats-Marker-Reason: MaxAge\r\n", '' ]);
has_reached('T', 4);
is(effects(), 's.old t.new t.marker', 'the inbox outlives the other subscription and a change of its name; markers reach the handler');

sql(q{SELECT outbox.alter_subscription('T', 'd', skip_markers => true)});
publish_messages([ 't.skipped', "Nats-Marker-Reason: MaxAge\r\n", '' ], event('t.last', 3));
has_reached('T', 6);
is(effects(), 's.old t.new t.marker t.last', 'markers can be skipped');
is(sql('SELECT missed + doubts + parked FROM outbox.subscriptions'), 0, '... and count as no trouble');

sql(q{
	SELECT outbox.alter_subscription('T', 'd', skip_markers => false, poison_policy => 'block', max_attempts => 1);
	ALTER TABLE effects ADD CONSTRAINT no_marker CHECK (sequence <> 7)});
publish_messages([ 't.key', "Nats-Marker-Reason: MaxAge\r\n", '' ], event('t.key', 4));
has_reached('T', 8);
sql(q{SELECT outbox.alter_subscription('T', 'd', skip_markers => true)});
shows('waiting = 0 AND last_error IS NULL', 'a marker that blocks is skipped too');
is(effects(), 's.old t.new t.marker t.last t.key', '... and the message behind it is handled');

my $session = $node->background_psql('postgres', on_error_stop => 0);
$session->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
publish_messages(event('t.meanwhile', 5));
has_reached('T', 9);
like(scalar($session->query(qq{SELECT outbox.alter_subscription('T', 'd', inbox => 'other');\n\\echo :SQLSTATE\nROLLBACK})),
	qr/40001/, 'an inbox is not copied from a snapshot that lacks some of its events');
$session->quit;

done_testing();
