# Creating the extension starts a relay in its database, also from a prepared
# transaction. It starts nothing elsewhere, and other extensions start nothing.

use strict;
use warnings;

use OutboxLife;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
# At this level the postmaster logs each worker that it starts.
my $node = new_cluster('main', nats => $nats, extra => "log_min_messages = debug1\n");
my @others = map { "other$_" } 1 .. 4;

sub relays_started { return scalar(log_lines($node, $_[0], qr/starting background worker process "outbox relay"/)) }

# The launcher looks into databases in the order in which they came, so it is through when a new one publishes.
sub settle
{
	my ($name, $relays) = @_;

	$node->safe_psql('postgres', "CREATE DATABASE $name");
	$node->safe_psql($name, 'CREATE EXTENSION outbox');
	wait_relay($node, $name) or die 'no relay';
	wait_for_query($node, 'postgres', qq{SELECT count(*) = $relays FROM pg_stat_activity WHERE backend_type = 'outbox relay'}) or die 'relays stay';
	return;
}

$node->safe_psql('postgres', "CREATE DATABASE $_") foreach @others;
settle('first', 2);

my $mark = log_mark($node);
$node->safe_psql('other1', 'DROP EXTENSION plpgsql; CREATE EXTENSION plpgsql');
$node->safe_psql('other1', q{BEGIN; CREATE TABLE t (); PREPARE TRANSACTION 'p'; COMMIT PREPARED 'p'});
$node->safe_psql('other2', 'CREATE EXTENSION outbox');
ok(wait_relay($node, 'other2'), 'the extension gets its relay');
is(relays_started($mark), 1, 'no other relay starts for it, for another extension or for COMMIT PREPARED');

# No cleaner is due by itself in the first minutes.
$mark = log_mark($node);
$node->safe_psql('other2', q{ALTER DATABASE other2 SET outbox.retention = '1d'});
wait_until(30, sub { log_lines($node, $mark, qr/worker "outbox cleaner" .* exited/) }) or die 'no cleaner runs';
is(scalar(log_lines($node, $mark, qr/starting background worker process "outbox cleaner"/)), 1, 'a setting of one database starts a cleaner only there');

$node->safe_psql('other3', q{BEGIN; CREATE EXTENSION outbox; PREPARE TRANSACTION 'p'});
$node->safe_psql('other3', q{COMMIT PREPARED 'p'});
ok(wait_relay($node, 'other3', timeout => 5), 'a relay starts after COMMIT PREPARED');

$node->safe_psql('other3', q{BEGIN; DROP EXTENSION outbox; PREPARE TRANSACTION 'p'});
$node->safe_psql('other3', q{COMMIT PREPARED 'p'});
ok(wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM outbox.status() WHERE database = 'other3'}, timeout => 5),
	'a prepared DROP EXTENSION frees the place of the database');

$node->safe_psql('other4', q{BEGIN; CREATE EXTENSION outbox; PREPARE TRANSACTION 'p'});
$node->restart;
settle('second', 4);
$node->safe_psql('other4', q{COMMIT PREPARED 'p'});
ok(wait_relay($node, 'other4', timeout => 5), 'a relay starts after COMMIT PREPARED, with a restart in between');

check_no_crash($node);
done_testing();
