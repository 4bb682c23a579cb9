# Without the preloaded library there is no shared memory and no hook. Every function, procedure
# and view then works, or says that the library is missing.

use strict;
use warnings;

use OutboxCalls;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use Test::More;

my $node = new_cluster('main', nats => OutboxNats->start, extra => 'outbox.allow_reset = on');

sub run { return $node->safe_psql('postgres', "SET client_min_messages = error; $_[0]") }

# The statements whose outcome fails a check, each with that outcome.
sub failing
{
	my ($check, @statements) = @_;
	my @outcomes = map { "@$_" } sqlstates($node, 'postgres', @statements);

	return [ map { "$statements[$_]: $outcomes[$_]" } grep { !$check->($outcomes[$_]) } 0 .. $#statements ];
}

create_subjects($node);
# The subscriptions will not run, so the route can change only while its type is paused.
run(q{SELECT outbox.pause('order')});
$node->append_conf('postgresql.conf', q{shared_preload_libraries = ''});
$node->restart;

my @calls = all_calls($node);
my @triggers = (
	'INSERT INTO orders VALUES (1)',
	q{INSERT INTO messages VALUES (gen_random_uuid(), 'order', '1', 'placed', '{}')},
	q{INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('order', '1', 'placed', '{}')},
	'ALTER TABLE orders RENAME note TO remark',
	'INSERT INTO outbox.id_key VALUES (1)',
	'UPDATE outbox.subscription SET paused = true',
	'DELETE FROM outbox.ledger',
	'INSERT INTO outbox.ring VALUES (0, 1, now())');
my @usual = (@triggers, map { $_->{usual} } grep { $_->{is_exposed} } @calls);
my @all = (@triggers, map { ($_->{usual}, @{ $_->{others} }) } @calls);

cmp_ok(scalar @usual, '>', 100, 'the catalog yields the calls');
is(join("\n", @{ failing(sub { $_[0] =~ /^00000|^55000 .*shared_preload_libraries/s }, @usual) }), '', 'a usual call works, or asks for the library');
is(join("\n", @{ failing(sub { $_[0] !~ /^XX/ }, @all) }), '', 'no call ends in an internal error, whatever its arguments');

run(q{SELECT outbox.grant_producer('someone')});
run(q{SET ROLE someone; SELECT outbox.enqueue('order', '2', 'placed', '{}'); SELECT outbox.reset(); SELECT outbox.enqueue('order', '3', 'placed', '{}')});
is(run('SELECT aggregate_id FROM outbox.events'), '3', 'a producer resets the outbox');

# The calls above were rolled back, so nothing has run at a commit yet.
my (undef, $out) = $node->psql('postgres', join(";\n", @usual, q{SELECT 'still there'}), on_error_stop => 0);
like($out, qr/still there\z/, 'the session survives the usual calls when each is committed');

check_no_crash($node);
done_testing();
