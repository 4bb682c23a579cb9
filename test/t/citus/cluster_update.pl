# A Citus cluster of release 1.1.0 is updated from its coordinator.

use strict;
use warnings;

use OutboxCitus;
use OutboxRelease;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_citus();

my $install = release_install('1.1.0');
my $nats = OutboxNats->start;
my ($node, $worker) = new_citus(1, nats => $nats, install_path => $install->{path}, extra => 'jit = off');
use_node($node);

my $work = q{BEGIN; INSERT INTO orders VALUES (1); SELECT outbox.enqueue('order', '1', 'placed', '{}'); COMMIT};
my $warns = q{SELECT count(*) FROM outbox.health() WHERE reason = 'citus_not_atomic'};

sql(q{
	CREATE TABLE orders (id int);
	SELECT create_distributed_table('orders', 'id');
	CREATE TABLE notes (id int PRIMARY KEY);
	SELECT outbox.capture('notes')});
sql($work);
install_current($install);
$_->restart foreach $node, $worker;
sql('ALTER EXTENSION outbox UPDATE');
is($_->safe_psql('postgres', q{SELECT extversion = outbox.library_version() FROM pg_extension WHERE extname = 'outbox'}), 't', $_->name . ' is updated')
  foreach $node, $worker;
is(sql($warns), 1, 'health() asks for use_citus()');
sql('SELECT outbox.use_citus()');
is(sql($warns), 0, 'which works');

my $offset = -s $worker->logfile;
sql("$work; INSERT INTO notes VALUES (1)");
like(slurp_file($worker->logfile, $offset), qr/PREPARE TRANSACTION/, 'an event commits in two phases');
$worker->safe_psql('postgres', $work);
ok(wait_published($_, 'postgres'), $_->name . ' publishes') foreach $node, $worker;
is($nats->info('OUTBOX')->{messages}, 4, 'the events from before and after');

check_no_crash($_) foreach $node, $worker;
done_testing();
