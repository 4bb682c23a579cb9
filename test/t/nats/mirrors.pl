# Events and replays reach a mirror, a stream that has ours as its source, and a
# stream fed by republish. Another stream still can't store an event by mistake.

use strict;
use warnings;

use OutboxLife;
use OutboxStreams;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';

foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || ())
{
	my $name = defined $program ? 'newer' : 'system';
	my $nats = OutboxNats->start(program => $program);
	my $node = new_cluster($name, nats => $nats, extra => $QUICK_RETRIES
		  . q{outbox.stream_config = '{"subjects": ["outbox.>", "own.*"], "republish": {"src": ">", "dest": "copy.>"}}'});
	my $arrive = sub {
		my ($count, $what) = @_;

		local $Test::Builder::Level = $Test::Builder::Level + 1;
		ok(wait_until(30, sub { stored($nats, $_) == $count }), "$name: $what in $_") foreach qw(OUTBOX MIRROR SOURCED COPY);
	};

	ok(wait_stream($node, 'OUTBOX', 'active'), "$name: a relay");
	make_stream($nats, 'MIRROR', mirror => { name => 'OUTBOX' });
	make_stream($nats, 'SOURCED', sources => [ { name => 'OUTBOX' } ]);
	make_stream($nats, 'COPY', subjects => ['copy.>']);

	# So many events of one aggregate go as a batch where the stream takes batches.
	burst($node, $db, 'order', 99, 1);
	$node->safe_psql($db, q{SELECT outbox.enqueue('order', '1', 'e', '{}', subject => 'own.a')});
	$arrive->(100, 'all events are');
	$node->safe_psql($db, q{SELECT outbox.replay(target_stream => 'OUTBOX')});
	$arrive->(200, 'a replay is');
	command_ok([ 'outbox-replay', '--from-database', $node->connstr($db), '--to-nats', $nats->url, '--stream', 'OUTBOX', '--quiet' ], "$name: the command");
	$arrive->(300, 'its replay is');

	make_stream($nats, 'OTHER', subjects => ['other.>']);
	$node->safe_psql($db, q{SELECT outbox.enqueue('stray', '1', 'e', '{}', subject => 'other.a')});
	ok(wait_for_query($node, $db, q{SELECT last_error ~ 'error 10060' FROM outbox.events WHERE aggregate_type = 'stray'}), "$name: another stream refuses an event");
	is(stored($nats, 'OTHER'), 0, "$name: ... and does not store it");
	check_no_crash($node);
	$node->stop;
	$nats->stop;
}
done_testing();
