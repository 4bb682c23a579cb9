# Updates of the extension under load, with a made-up next version. Relays publish only while library and SQL objects
# have one version. Applications enqueue beside a newer library, but not beside newer SQL objects.

use strict;
use warnings;

use FindBin;
use lib "$FindBin::RealBin/../../perl";
use OutboxCopies;
use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(sleep);

my $db = 'postgres';
my $install = private_install() or plan skip_all => 'this build of PostgreSQL finds its files only where it was installed';
my $old = $install->{version};
my $new = $old =~ s/^./9/r;
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, install_path => $install->{path}, extra => 'log_statement = none');
use_node($node);

sub version
{
	return sql_in($db, q{SELECT extversion FROM pg_extension WHERE extname = 'outbox'});
}

my $relay = wait_relay($node, $db, timeout => 60);
my $load = start_load($node, $db, rate => 100, aggregates => 20);

##########################################################################
# The SQL objects are newer than the library, as on a promoted standby that has missed its restart.

make_version($install, $new, parts => [qw(script control)], script => <<'SQL');
CREATE FUNCTION outbox.remark() RETURNS integer LANGUAGE sql AS 'SELECT 1';
SQL
my $mark = log_mark($node);
sql_in($db, 'BEGIN; ALTER EXTENSION outbox UPDATE; SELECT outbox.remark(); ROLLBACK');
is(version(), $old, 'an update that is rolled back');
ok(wait_relay($node, $db, timeout => 60), 'relays go on');
sql_in($db, "SELECT outbox.enqueue_text('before', '1', 'e', 'x')");
ok(wait_for_query($node, $db, q{SELECT publish_state = 'published' FROM outbox.events WHERE aggregate_type = 'before'}), 'and publish');
is(scalar(log_lines($node, $mark, qr/publishes nothing/)), 0, 'without complaint');

stop_load($load);
my $enqueue = q{SELECT outbox.enqueue_text('after', '1', 'e', 'x')};
my $session = $node->background_psql($db, on_error_stop => 0);
$session->query_safe($enqueue);
sql_in($db, 'ALTER EXTENSION outbox UPDATE');
is(version(), $new, 'an update that is committed');
ok(wait_state($node, $db, 'version mismatch', timeout => 60), 'the old library does not publish from new tables');
like(own_status($node, $db)->{last_error}, qr/library is of version \Q$old\E, .* of version \Q$new\E: install that version of the library and restart the server/,
	'status() says what to do');
wait_until(10, sub { !relay_pid($node, $db) }) or die 'the relay stays';
my $since = own_status($node, $db)->{since};
$session->query($enqueue);
is($session->query('\echo :LAST_ERROR_SQLSTATE') =~ s/\s//gr, '55000', 'a session that has enqueued before is refused now');
$session->quit;
like(($node->psql($db, $enqueue))[2], qr/HINT: .*install that version of the library and restart the server/,
	'so is a new one, with the cure');
is(own_status($node, $db)->{since}, $since, 'no relay comes and goes');
is(scalar(log_lines($node, $mark, qr/LOG: .*publishes nothing from database .*library is of version/)), 1, 'it complains once');
# A worker exits if the update holds its lock for a second. The applications have no lock_timeout.
my @errors = grep { !/terminating background worker|due to lock timeout/ } log_lines($node, $mark, qr/ERROR|FATAL/);
is(scalar(@errors), 2, 'nobody else meets an error') or diag(join("\n", @errors));
my ($refused) = sqlstates($node, $db, 'SELECT outbox.claim()');
like("@$refused", qr/^55000 library and SQL objects of outbox have different versions/, 'claim() is refused');

# ---- the library follows

make_version($install, $new, parts => ['library']);
$node->restart;
ok(wait_relay($node, $db, timeout => 60), 'the new library works with the new objects');
ok(wait_published($node, $db), 'everything is published');
check_stream($nats, $node, $db, 'updated');

##########################################################################
# The usual order: the library is new, the SQL objects are old.

sql_in($db, 'CREATE DATABASE late');
sql_in('late', "CREATE EXTENSION outbox VERSION '$old'");
ok(wait_state($node, 'late', 'version mismatch', timeout => 60), 'the new library does not publish from old tables');
like(own_status($node, 'late')->{last_error}, qr/ALTER EXTENSION outbox UPDATE/, 'status() says what to do');
$load = start_load($node, 'late', rate => 100, aggregates => 20);
ok(wait_for_query($node, 'late', 'SELECT max(position) > 30 FROM outbox.log'), 'enqueueing works');
sql_in('late', "SET lock_timeout = '10s'; ALTER EXTENSION outbox UPDATE");
ok(wait_relay($node, 'late', timeout => 60), 'updated under load: it publishes');
stop_load($load);
ok(wait_published($node, 'late'), 'everything');
is_deeply([ stream_differences($nats, 'OUTBOX', $node, 'late') ], [], 'the stream has all of it, once');
is_deeply([ check_order($nats, 'OUTBOX', [ grep { ($_->{headers}{'ce-source'} // '') eq '/outbox/late' } $nats->dump('OUTBOX') ]) ], [], 'in order');

like(($node->psql('late', "ALTER EXTENSION outbox UPDATE TO '$old'"))[2], qr/no update path/, 'there is no way back');
# for which the relay has given way
ok(wait_relay($node, 'late'), '... and nobody minds');

check_no_crash($node);
done_testing();
