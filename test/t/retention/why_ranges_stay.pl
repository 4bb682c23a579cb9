# purge(), ranges() and health() say what they have seen of a range that stays, and a removal that fails harms nothing.

use strict;
use warnings;

use IPC::Run;
use OutboxSql;
use OutboxTest;
use Test::More;

needs_test_points();
my $db = 'postgres';
my $node = new_cluster('main', nats => OutboxNats->start, allows_streaming => 1, extra => 'autovacuum = off');
use_node($node, $db);
my $purge = q{SELECT action, reason FROM outbox.purge('0')};
my $enqueue = q{SELECT outbox.enqueue('order', '1', 'e', '{}', event_id => md5('once')::uuid)};

# Runs psql in the background. The function that is returned waits for its output and its errors.
sub start
{
	my ($query) = @_;
	my $out = '';
	my $run = IPC::Run::start([ 'psql', '-XAtq', '-v', 'VERBOSITY=verbose', '-d', $node->connstr($db), '-c', $query ], '>&', \$out);

	return sub { $run->finish; return $out };
}

create_test_points($node, $db);
sql($enqueue);
wait_published($node, $db) or die 'the event stays pending';

# --- The file system refuses. The table of purges is still empty, and the kernel answers ENOSPC to each write to /dev/full.
my $file = $node->data_dir . '/' . sql(q{SELECT pg_relation_filepath('outbox.purges')});
rename($file, "$file.kept") and symlink('/dev/full', $file) or die "could not replace $file: $!";
like(start($purge)->(), qr/ERROR:  53100: .*No space left on device/, 'a full disk is the error of purge()');
rename("$file.kept", $file) or die "could not restore $file: $!";

my $directory = $file =~ s{/\d+$}{}r;
chmod(0500, $directory);
like(start($purge)->(), qr/ERROR:  42501: could not create file/, 'so is a TRUNCATE that fails');
chmod(0700, $directory);

# --- Who uses the range
my $reader = $node->background_psql($db);
my $pid = $reader->query_safe('BEGIN; SELECT pg_backend_pid() FROM outbox.events');
like(sql($purge), qr/^kept\|another session .*\b$pid\b/, 'purge() names the process that reads the range');

# --- A dump begins while the cleaner tries for its locks.
arm($node, $db, 'retire-refused');
my $result = start($purge);
wait_at_point($node, $db, 'retire-refused') or die 'the cleaner does not try';
my $dump = $node->background_psql($db);
$dump->query_safe('SET application_name = pg_dump; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
$reader->query_safe('COMMIT');
release($node, $db, 'retire-refused');
like($result->(), qr/^kept\|a dump is under way/, 'a dump that begins between two tries keeps the range');
$dump->query_safe('COMMIT');

sql("$enqueue WHERE NOT EXISTS (SELECT FROM outbox.events)");
wait_published($node, $db) or die 'the event stays pending';
like(sql("BEGIN; SELECT FROM outbox.events LIMIT 0; $purge"), qr/^kept\|this transaction/, "purge() knows the caller's own read");

# --- The cleaner is ended.
arm($node, $db, 'retire-copied');
$result = start($purge);
wait_at_point($node, $db, 'retire-copied') or die 'the cleaner does not begin';
sql(q{SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'outbox cleaner'});
release($node, $db, 'retire-copied');
like($result->(), qr/ERROR:  57000: .*ended before it was done/, 'purge() says that its worker was ended');

# --- A removal rolls back after its TRUNCATE, because its commit fails.
sql(<<'SQL');
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no commit'; END $$;
CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON outbox.purges INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refuse();
SQL
arm($node, $db, 'retire-emptied');
$result = start($purge);
wait_at_point($node, $db, 'retire-emptied') or die 'the range is not emptied';
$reader->query_until(qr/sent/, "\\set ON_ERROR_STOP off\n\\echo sent\nSET application_name = again; $enqueue;\n\\echo :SQLSTATE over\n");
wait_for_query($node, $db, q{SELECT wait_event IN ('relation', 'ClientRead') FROM pg_stat_activity WHERE application_name = 'again' AND query ~ 'enqueue'})
  or die 'the second enqueue does not begin';
release($node, $db, 'retire-emptied');
like($result->(), qr/no commit/, 'the removal fails');
like($reader->query_until(qr/over/, ''), qr/23505/, 'an id of that range is refused');
is(sql('SELECT count(*) FROM outbox.events'), 1, 'and is in the log once');
$_->quit foreach $reader, $dump;

# --- This server has no cleaner. On a standby, its own readers and dumps keep nothing.
my $why = 'SET outbox.retention = 0; SELECT kept_because FROM outbox.ranges()';
$node->backup('copy');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($node, 'copy', has_streaming => 1);
$standby->start;
like($standby->safe_psql($db, $why), qr/standby/, 'a standby does not guess why the primary keeps a range');
$standby->stop;
$standby->append_conf('postgresql.conf', q{shared_preload_libraries = ''});
unlink($standby->data_dir . '/standby.signal') or die "could not end the recovery: $!";
$standby->start;
like($standby->safe_psql($db, $why), qr/not preloaded/, 'without the library, that is the reason');
$standby->stop;

# --- Nobody uses the range, and nobody will remove it.
sql(q{SELECT outbox.disarm(); UPDATE outbox.ring SET closed_at = closed_at - interval '1 day'});
like(sql("SET outbox.retention = 0; $_"), qr/not armed/, "a copy gives the true reason: $_")
  foreach 'SELECT kept_because FROM outbox.ranges()', q{SELECT detail FROM outbox.health() WHERE reason = 'retention_held_up'};

check_no_crash($node);
done_testing();
