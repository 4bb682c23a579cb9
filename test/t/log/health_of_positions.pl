# No position is used twice, or behind the watermark, whatever is done to the
# sequence outbox.position.

use strict;
use warnings;

use OutboxHealth;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
use_node($node, $db);
my $enqueue = q{SELECT outbox.enqueue('order', '1', 'placed', '{}')};
my $expected = 0;

create_health_waits($node, $db);
$node->safe_psql($db, q{CREATE ROLE app LOGIN; SELECT outbox.grant_producer('app')});

sub enqueue
{
	my ($count) = @_;

	$node->safe_psql($db, "$enqueue FROM generate_series(1, $count)", extra_params => [ '-U', 'app' ]);
	$expected += $count;
	return;
}

# The stream has all that was enqueued, and no position twice.
sub check_stream
{
	my ($name) = @_;

	sql(q{SELECT outbox.flush('60 s')});
	my @messages = $nats->dump('OUTBOX');
	my %positions = map { $_->{headers}{'ce-sequence'} => 1 } @messages;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	is_deeply([ scalar(@messages), scalar(keys %positions), check_order($nats, 'OUTBOX', \@messages) ],
		[ $expected, $expected ], "$name: all events are in the stream, in order, each with a position of its own");
	return;
}

sub purge
{
	wait_for_query($node, $db, q{SELECT count(*) >= 0 FROM outbox.purge(older_than => '0'); SELECT count(*) FROM outbox.log}, expected => "t\n0")
	  or die 'the log does not become empty';
	return;
}

enqueue(2000);
check_stream('at first');
purge();
sql('ALTER SEQUENCE outbox.position RESTART');
enqueue(3);
check_stream('RESTART after a purge');
like(slurp_file($node->logfile), qr/LOG: +sequence outbox.position was set back/, 'the server log mentions it');

sql(q{SELECT setval('outbox.position', outbox.last_position() - 2)});
enqueue(3);
check_stream('setval() by a little');

purge();
sql('TRUNCATE outbox.watermark; ALTER SEQUENCE outbox.position RESTART');
$node->restart;
enqueue(3);
check_stream('RESTART before a start of the server, without a watermark');

sql(q{SELECT setval('outbox.position', last_value + 1000000000) FROM outbox.position});
enqueue(3);
check_stream('a jump ahead');

sql('ALTER SEQUENCE outbox.position RESTART');
$node->pgbench('-n -c 6 -t 20', 0, [qr{processed: 120/120}], [qr/^$/], 'many writers meet a restarted sequence',
	{ '211_enqueue' => q{SELECT outbox.enqueue('order', 'client' || :client_id, 'placed', '{}')} });
$expected += 120;
check_stream('many writers');

sql('INSERT INTO outbox.watermark SELECT last_value + 5000 FROM outbox.position');
$node->restart;
enqueue(3);
check_stream('a watermark ahead of the sequence');

foreach my $option ('CACHE 10', 'INCREMENT -1', 'CYCLE')
{
	sql("ALTER SEQUENCE outbox.position $option RESTART 100");
	enqueue(40);
	check_stream("the sequence has $option");
}
healthy('the options of the sequence do not matter');

# The next positions of a copy are the original's.
sql('SELECT outbox.disarm(); ALTER SEQUENCE outbox.position RESTART');
my ($refusal) = sqlstates($node, $db, $enqueue);
like("@$refusal", qr/^55000 .*outbox\.arm\(\)/s, 'in a copy enqueue fails, with a hint');
sql('SELECT outbox.arm()');
enqueue(1);
check_stream('armed again');

purge();
$node->append_conf('postgresql.conf', "shared_preload_libraries = ''");
$node->restart;
sql('ALTER SEQUENCE outbox.position RESTART');
enqueue(3);
$node->append_conf('postgresql.conf', "shared_preload_libraries = 'outbox'");
$node->restart;
check_stream('RESTART while the library is not preloaded');

check_no_crash($node);
done_testing();
