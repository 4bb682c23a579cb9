# The alarm of a lost stream with several relays and routes, after a crash, on a
# promoted standby, in copies of the database, and at another server.

use strict;
use warnings;

use OutboxLoss;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, allows_streaming => 1,
	extra => "outbox.workers = 2\noutbox.retry_max_delay = 200ms\nmax_worker_processes = 16\nlog_statement = none");

watch_database($node, $db);
create_roles();
my @partitions = split(/\n/, sql(q{SELECT unnest(outbox.route('invoice', 'BILLING', partitions => 2))}));

# ---------------------------------------------------- routes, and two relays

events(40, 'invoice');
marked($nats, $_) foreach @partitions;
my $lost = $nats->info($partitions[1])->{messages};
$nats->tool('delete', $partitions[1]);
events(40, 'invoice');
alarmed($partitions[1], '', 'a partition was deleted, and a relay has created it again');
marked($nats, $partitions[1]);
is(losses(), "$partitions[1]:1", 'two relays report one loss, of that partition alone');
sql("SELECT outbox.verify(stream => '$partitions[0]', repair => true)");
is(losses(), "$partitions[1]:1", 'a verify of another stream changes nothing');
like(run_remedy(), qr/^$partitions[1]\|\d+\|$lost\|0\|0\|0\|0\|$lost$/, 'the remedy repairs it');
is(losses(), '', 'and ends the alarm');
marked($nats, $partitions[1]);

# ------------------------------------------------------------------ a crash

# This is what a crash leaves just after the last acknowledgements: the ledger has them, and the mark does not.
events(5);
marked($nats, 'OUTBOX');
back_up($nats);
events(5);
marked($nats, 'OUTBOX');
sql(q{UPDATE outbox.stream_mark SET sequence = 5, named_sequence = 0, witness_sequence = 0 WHERE stream = 'OUTBOX'});
$node->stop('immediate');
restore($nats);
$node->start;
alarmed('OUTBOX', 'acknowledged sequence 10, and then ended at sequence 5', 'the store was restored while the database was down');
$node->stop('immediate');
$node->start;
is(losses(), 'OUTBOX:1', 'the alarm outlasts a crash');

# ------------------------------------------------------------------- copies

sql('CREATE DATABASE restored');
my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';
system_or_bail('pg_dump', '--format=custom', '--file', $dump, $node->connstr($db));
system_or_bail('pg_restore', '--exit-on-error', '--dbname', $node->connstr('restored'), $dump);
$node->safe_psql('template1', "CREATE DATABASE copied TEMPLATE $db");
is($node->safe_psql($_, 'SELECT stream FROM outbox.stream_losses'), 'OUTBOX', "the $_ database has the alarm") foreach qw(restored copied);
is(run_remedy(), 'OUTBOX|10|5|0|0|0|0|5', 'the original is repaired');
sql('SELECT outbox.disarm()');
watch_database($node, 'restored');
sql('SELECT outbox.arm()');
is(run_remedy(), 'OUTBOX|10|0|0|0|0|0|0', 'an armed copy finds nothing missing');
is(losses(), '', 'which ends its alarm');
marked($nats, 'OUTBOX');

# ---------------------------------------------------------------- a failover

$node->backup('base');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($node, 'base', has_streaming => 1);
$standby->start;
$node->stop;
$nats->tool('delete', 'OUTBOX');
$standby->promote;
watch_database($standby, 'restored');
alarmed('OUTBOX', made_anew($nats), 'a promoted standby notices a loss');
is(losses(), 'OUTBOX:1', 'and only that one');

my $other = OutboxNats->start;
sql("ALTER SYSTEM SET outbox.nats_url = '" . $other->url . "'");
$standby->reload;
alarmed($_, made_anew($nats), "another server does not have the events of $_") foreach @partitions;
run_remedy();
is(losses(), '', 'the remedies end all alarms');
is($other->info('OUTBOX')->{messages} + $other->info($partitions[0])->{messages} + $other->info($partitions[1])->{messages}, 90, 'and bring all events there');

check_no_crash($standby);
done_testing();
