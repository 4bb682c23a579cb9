# Whichever relation of the extension is locked in a database, its workers either go
# on or exit, and another database publishes. The catalog provides the relations.

use strict;
use warnings;

use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "jit = off\nlog_statement = none\n");
my $enqueue = q{SELECT outbox.enqueue_text('order', '1', 'placed', 'x')};
my $workers = q{FROM pg_stat_activity WHERE datname = current_database() AND backend_type LIKE 'outbox %'};

# Four databases each have another relation locked, which takes a quarter of the time.
my @databases = map { "locked$_" } 1 .. 4;
my %holder;
foreach my $db (@databases)
{
	$node->safe_psql('postgres', "CREATE DATABASE $db");
	$node->safe_psql($db, 'CREATE EXTENSION outbox');
	$holder{$db} = $node->background_psql($db);
}

# Each table and sequence is a case, and so are all indexes and all views. ALTER TABLE can lock any kind of relation.
my @cases = map { [ split(/\|/) ] } split(/\n/, $node->safe_psql('postgres', q{
	SELECT CASE WHEN relkind IN ('i', 'I') THEN 'the indexes' WHEN relkind = 'v' THEN 'the views' ELSE relname END,
		string_agg(format('ALTER TABLE ONLY %s OWNER TO CURRENT_USER;', oid::regclass), ' ')
	FROM pg_class WHERE relnamespace = 'outbox'::regnamespace AND relkind <> 'c' GROUP BY 1 ORDER BY 1}));
cmp_ok(scalar(@cases), '>', 40, 'the catalog has the relations');

# The holder's own locks don't hinder it.
sub ask
{
	my ($db, $condition) = @_;

	return $holder{$db}->query_safe("SELECT pg_stat_clear_snapshot() \\gset\nSELECT $condition") eq 't';
}

sub is_active { return ask($_[0], q{bool_and(state = 'active') FROM outbox.status() WHERE database = current_database()}) }

sub has_given_up
{
	my ($db) = @_;

	return ask($db, "count(*) = 0 $workers") && ask($db, q{bool_or(reason = 'relay_waits_for_lock') FROM outbox.health()});
}

my $events = 0;
while (my @round = splice(@cases, 0, scalar(@databases)))
{
	my %case = map { $databases[$_] => $round[$_] } 0 .. $#round;

	foreach my $db (sort keys %case)
	{
		wait_until(30, sub { is_active($db) }) or die "no relay returns to $db";
		$holder{$db}->query_safe("$enqueue; BEGIN; $case{$db}[1] SELECT pg_stat_clear_snapshot(); SELECT pg_terminate_backend(pid) $workers");
	}
	foreach my $db (sort keys %case)
	{
		wait_until(10, sub { ask($db, "count(*) = 0 $workers AND backend_start < now()") }) or die 'a worker stays';
		ok(wait_until(10, sub { is_active($db) && ask($db, "count(*) = 0 $workers AND wait_event_type = 'Lock'") || has_given_up($db) }),
			"$case{$db}[0]: no worker keeps waiting")
		  or die 'a worker keeps waiting';
	}
	$node->safe_psql('postgres', $enqueue);
	ok(wait_published($node, 'postgres', ++$events), '... and another database publishes');
	$holder{$_}->query_safe('COMMIT') foreach keys %case;
}
$_->quit foreach values %holder;
is_deeply([ grep { !wait_published($node, $_) } @databases ], [], 'the locked databases catch up');

check_no_crash($node);
done_testing();
