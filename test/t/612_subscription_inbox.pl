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

done_testing();
