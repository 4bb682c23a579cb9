# PostgreSQL's commands do what they do without the extension. One that has nothing
# to do, or that is refused at once, neither waits nor sends the workers away.

use strict;
use warnings;

use OutboxCopies;
use OutboxTest;
use Test::More;

my $install = private_install() or plan skip_all => 'this build of PostgreSQL finds its files only where it was installed';
my $node = new_cluster('main', nats => OutboxNats->start, install_path => $install->{path}, create_extension => 0, extra => 'autovacuum = off');
my $enqueue = q{SELECT outbox.enqueue('order', gen_random_uuid()::text, 'e', '{}')};

# Returns the messages of statements that may fail.
sub messages
{
	my ($db, $sql) = @_;

	return ($node->psql($db, "SET lock_timeout = '100ms'; $sql", on_error_stop => 0))[2];
}

sub publishes
{
	$node->safe_psql('app', $enqueue);
	return wait_published($node, 'app', undef, timeout => 10);
}

$node->safe_psql('postgres', 'CREATE DATABASE app');
$node->safe_psql('app', 'CREATE EXTENSION outbox');
wait_relay($node, 'app') or die 'no relay has started';

my $producer = $node->background_psql('app');
$producer->query_safe("BEGIN; $enqueue");
foreach my $case (
	[ 'app', 'ALTER EXTENSION outbox UPDATE', qr/NOTICE: .* is already installed$/ ],
	[ 'app', q{BEGIN; ALTER EXTENSION outbox UPDATE; PREPARE TRANSACTION 'p'; COMMIT PREPARED 'p'}, qr/NOTICE: .* is already installed$/ ],
	[ 'app', q{ALTER EXTENSION outbox UPDATE TO 'none'}, qr/has no update path/ ],
	[ 'app', 'BEGIN READ ONLY; DROP EXTENSION outbox', qr/in a read-only transaction/ ],
	[ 'app', 'DROP EXTENSION outbox, missing', qr/"missing" does not exist/ ],
	[ 'app', 'BEGIN; CREATE TABLE t (); ALTER EXTENSION outbox ADD TABLE t; ROLLBACK', qr/^$/ ],
	[ 'postgres', 'BEGIN; DROP DATABASE app', qr/inside a transaction block/ ],
	[ 'postgres', 'DO $$ BEGIN CREATE DATABASE copy TEMPLATE app; END $$', qr/from a function/ ],
	[ 'postgres', 'BEGIN READ ONLY; ALTER DATABASE app RENAME TO other', qr/in a read-only transaction/ ],
	[ 'postgres', 'ALTER DATABASE app RENAME TO postgres', qr/already exists/ ],
	[ 'postgres', 'CREATE DATABASE postgres TEMPLATE app', qr/already exists/ ],
	[ 'postgres', 'ALTER DATABASE app SET TABLESPACE pg_default', qr/^$/ ])
{
	my ($db, $sql, $expected) = @$case;
	my $relay = wait_relay($node, 'app');

	like(messages($db, $sql), $expected, "$sql: PostgreSQL's answer");
	is(relay_pid($node, 'app'), $relay, "$sql: the relay stays");
}

my $admin = $node->background_psql('app', on_error_stop => 0);
like($admin->query(q{BEGIN; SET LOCAL lock_timeout = '100ms'; SAVEPOINT s; DROP EXTENSION outbox;} . "\n\\echo :SQLSTATE\nROLLBACK TO s"),
	qr/55P03/, 'DROP EXTENSION times out in a savepoint');
ok(publishes(), 'the relay is back while that transaction goes on');
$_->quit foreach $admin, $producer;

wait_relay($node, 'app') or die 'no relay has started';
is(messages('app', 'RESET lock_timeout; CREATE DATABASE copy TEMPLATE app'), '', 'a session copies its own database');
ok(publishes(), 'which publishes afterwards');

$node->safe_psql('template1', 'ALTER DATABASE template1 IS_TEMPLATE false; CREATE EXTENSION outbox');
wait_relay($node, 'template1') or die 'no relay has started';
is(messages('postgres', 'RESET lock_timeout; CREATE DATABASE plain'), '', 'the workers leave a template that the command does not name');

# The update leads to a version that this library doesn't know, so a relay that has seen it says so.
make_version($install, $install->{version} =~ s/^./9/r, parts => [qw(script control)], script => '');
is(messages('app', q{RESET lock_timeout; BEGIN; ALTER EXTENSION outbox UPDATE; PREPARE TRANSACTION 'p'}), '', 'an update is prepared');
messages('app', q{ROLLBACK PREPARED 'p'});
ok(publishes(), 'after its rollback the relay goes on');
messages('app', q{RESET lock_timeout; BEGIN; ALTER EXTENSION outbox UPDATE; PREPARE TRANSACTION 'p'; COMMIT PREPARED 'p'});
ok(wait_state($node, 'app', 'version mismatch'), 'after its commit the relay sees the new version');

check_no_crash($node);
done_testing();
