# Calls that leave each option at its default run under the last release and under this tree. No drawn history has
# these calls, because a generator avoids what loses an event. Each answer is the same, or OutboxDifferences.pm has both.

use strict;
use warnings;

use OutboxTest;
use OutboxTwin;
use Test::More;

my @sides = start_sides();

my $handler = q{CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS ''};
my $captured = q{CREATE TABLE t (id serial PRIMARY KEY, state text); SELECT FROM outbox.capture('t')};
my @histories = (
	'one id for three events' => q{
		SELECT count(outbox.enqueue('a', i, 'e', '{}', event_id => md5('id')::uuid, on_conflict => 'return'))
		FROM generate_series(1, 3) i},
	'one id for one event' => q{
		SELECT count(outbox.enqueue('a', 1, 'e', '{}', event_id => md5('same')::uuid, on_conflict => 'return'))
		FROM generate_series(1, 3)},
	'lastval' => qq{$captured; INSERT INTO t VALUES (-nextval('t_id_seq')); SELECT lastval() > 0},
	'a dropped table' => "$captured; DROP TABLE t",
	'a dropped schema' => q{
		CREATE SCHEMA s CREATE TABLE t (id int PRIMARY KEY); SELECT FROM outbox.capture('s.t'); DROP SCHEMA s CASCADE},
	'a dropped key' => "$captured; ALTER TABLE t DROP id; INSERT INTO t VALUES ('new')",
	'two tables of one name' => qq{
		$captured; CREATE SCHEMA s CREATE TABLE t (id int PRIMARY KEY); SELECT FROM outbox.capture('s.t')},
	'the policy of relays' => 'SHOW outbox.poison_policy',
	'the policy of a subscription' => qq{
		$handler; SELECT FROM outbox.subscribe('S', 'd', 'handle'); SELECT poison_policy FROM outbox.subscriptions},
	'a percent sign' => q{SELECT FROM outbox.subscribe_queue('S', 'tax20%')},
	'a forgotten filter' => qq{
		$handler; SELECT FROM outbox.subscribe('S', 'd', 'handle', subject => 'a.b');
		SELECT FROM outbox.subscribe('S', 'd', 'handle')});

# The rows of a history, and the SQLSTATE that ends it. Its transaction is rolled back.
sub answer
{
	my ($side, $history) = @_;
	my (undef, $out, $error) =
	  $side->{node}->psql('postgres', "\\set VERBOSITY sqlstate\nBEGIN; $history; ROLLBACK;");

	return { text => join(' ', split(' ', $out), $error =~ /ERROR: +(\w{5})/ ? "error $1" : 'done') };
}

while (my ($name, $history) = splice(@histories, 0, 2))
{
	is_alike($name, [ differences('defaults', (map { +{ $name => [ answer($_, $history) ] } } @sides), {}) ], $history);
}

end_sides();
done_testing();
