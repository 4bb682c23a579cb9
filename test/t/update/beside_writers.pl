# The update makes the application wait, and none of its transactions fails. Before the update from an older release
# than the last, nobody can write, so there it runs beside readers.
# CROWD_SEED chooses other orders of the application's statements.
#
# Runs for each release since 1.0.0.

use strict;
use warnings;

use List::Util qw(shuffle);
use OutboxCrowd;
use OutboxRelease;
use OutboxTest;
use Test::More;

srand($ENV{CROWD_SEED} // 1);

my @reads = (@READS, 'SELECT count(*) FROM orders', 'SELECT count(*) FROM outbox.own_events');
my @writes = (
	@ENQUEUES,
	'UPDATE orders SET note = random() WHERE id = #',
	q{INSERT INTO messages VALUES (gen_random_uuid(), 'order', '#', 'placed', '{}')});
my $release = release_to_update();
my $install = release_install($release);
my ($enqueue, $accept) = @ENQUEUES[ 0, -2 ];
my $may_write = $release eq newest_release();

sub errors_beside
{
	my ($node, $command) = @_;
	my $later = $may_write ? \@writes : \@reads;
	my @few = map { [ first => [ (shuffle(@reads, @$later))[ 0 .. 2 ] ] ] } 1 .. 2;

	return join('', map { beside_crowd($node, 'postgres', $command, \@reads, $later, @$_) } [], @few);
}

my $node = new_cluster('main', install_path => $install->{path},
	extra => "max_connections = 40\njit = off\nlog_statement = none");
my $update = 'ALTER EXTENSION outbox UPDATE';

$node->safe_psql(
	'postgres', q{
	CREATE TABLE orders (id integer PRIMARY KEY, note text);
	CREATE TABLE messages (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb);
	CREATE FUNCTION matters(integer) RETURNS boolean LANGUAGE sql RETURN true;
	INSERT INTO orders SELECT generate_series(1, 100);
	SELECT outbox.capture('orders', 'order', update_event => 'changed', condition => 'matters(NEW.id)');
	SELECT outbox.guard('orders', 'order'), outbox.adopt('messages', 'debezium')});
# This release let a producer store a rule for a view.
$node->safe_psql('postgres', q{CREATE VIEW shown AS TABLE orders;
	SELECT outbox.rule_save('guard', 'shown', 'main', definition) FROM outbox.rules WHERE kind = 'guard'}) if $release eq '1.2.0';
install_current($install);
$node->restart;
is(errors_beside($node, $update), '', "from $release");

# The later scripts leave alone what a reader of events locks. See MAY_BE_ALTERED in src/control/command_locks.c.
my @spared = (grep({ $may_write && /inbox_accept/ } @ENQUEUES), is_since($release, '1.2.0') ? grep { /outbox\./ } @reads : ());
my $open = $node->background_psql('postgres');

# An ORM's INSERT ... RETURNING goes through this view if the role is only a producer.
push @spared, map { "SELECT count(*) FROM outbox.$_" } qw(inserted_events watermark) if is_since($release, '1.2.0');

# The first use of the inbox after a start also records the clock.
$open->query_safe(join(';', $may_write ? $accept : (), 'BEGIN', @spared) =~ s/#/0/gr);
$open->query_safe('LOCK outbox.inbox, outbox.inbox_version IN SHARE UPDATE EXCLUSIVE MODE');
$open->query_safe('LOCK outbox.log, outbox.delivery, outbox.ring, orders IN SHARE UPDATE EXCLUSIVE MODE')
  if is_since($release, '1.2.0');
is(($node->psql('postgres', "BEGIN; SET LOCAL lock_timeout = '10s'; SET LOCAL client_min_messages = error;
		$update; ROLLBACK"))[2],
	'', '... it takes no notice of those who use or vacuum only what no script alters');
$open->quit;
is(beside_traffic($node, 'postgres', $update, [ map { ([ $_, $enqueue ], [ $enqueue, $_ ]) } @spared ]),
	'', '... and succeeds beside sessions that keep doing that before or after they enqueue') if $may_write;
is($node->safe_psql('postgres', "BEGIN; SET LOCAL lock_timeout = '1min'; $update; SHOW lock_timeout; SHOW deadlock_timeout; COMMIT"),
	"1min\n1s", '... and the transaction keeps its settings');
if ($may_write)
{
	my $drop = 'DROP EXTENSION outbox CASCADE';

	# A drop lets no transaction begin to enqueue, so it loses a deadlock with one that is in its way.
	unlike(errors_beside($node, $drop), qr/^(?:after |the (?!command: ERROR:  deadlock detected))/m,
		'DROP EXTENSION fails no transaction of the application');
	is(beside_crowd($node, 'postgres', $drop, \@reads, \@writes, first => [ @ENQUEUES[ 0 .. 4 ] ]),
		'', '... and succeeds after transactions that have enqueued');
}
check_no_crash($node);

done_testing();
