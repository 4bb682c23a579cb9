# After an update and a restart, nats-server 2.9 reports another time of creation.
# A subscription does not take that for a new stream, but still notices a real one.
use strict;
use warnings;

use OutboxSubscribe;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', extra => 'outbox.workers = 0');

sub resume { return sql(q{SELECT outbox.resume_subscription('S', 'd')}) }
sub created { return sql('SELECT stream_created_ns FROM outbox.subscription_position') }

prepare_handler($node);
use_server($nats);
foreach my $case ([ 'limits', 2, 'keeps' ], [ 'limits', 2, 'loses' ], [ 'limits', 0, 'keeps' ], [ 'workqueue', 2, 'keeps' ])
{
	my ($retention, $count, $fate) = @$case;
	my $name = "$retention with $count messages $fate its consumer";

	begin_case(qq{"retention": "$retention"});
	publish(('s.old') x $count) if $count > 0;
	shows("position = $count", "$name: handled");
	pause();
	my $created = created();
	$nats->restart;
	$nats->api('STREAM.UPDATE.S', qq({"name": "S", "subjects": ["s.>", "t.>"], "retention": "$retention"}));
	$nats->api('CONSUMER.DELETE.S.d', '') if $fate eq 'loses';
	$nats->restart;
	publish('s.new');
	resume();
	shows("position = $count + 1", "$name: goes on");
	# Later versions are not known to change it.
	isnt(created(), $created, "$name: the time of creation has changed") if $nats->minor_version <= 10;
	is(sql('SELECT coalesce(doubts, 0), coalesce(missed, 0) FROM outbox.subscriptions'), '0|0', "$name: nothing is in doubt");
	end_case();
}

begin_case('"retention": "limits"');
publish('s.old');
shows('position = 1', 'a message is handled');
pause();
$nats->tool('delete', 'S');
$nats->tool('create', 'S', 's.>');
publish(('s.new') x 3);
resume();
shows('position = 3 AND doubts = 1', 'a stream that was really created again raises a doubt');
is(sql(q{SELECT count(*) FROM effects WHERE subject = 's.new'}), 3, 'and is read from its beginning');

check_no_crash($node);
done_testing();
