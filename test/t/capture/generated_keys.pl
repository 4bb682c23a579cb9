# An event draws its number from a sequence. In both editions, lastval() then returns the id of the caller's row, or
# fails with an error that names RETURNING. It never returns the event's number.

use strict;
use warnings;

use OutboxSource;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', allows_streaming => 1);
add_source($node);
$node->safe_psql('postgres', q{CREATE ROLE writer LOGIN ROLE owner;
	CREATE ROLE reader_of_all LOGIN IN ROLE writer, pg_read_all_data});

my %edition = (postgres => 'the extension', shop => 'the kit');
my $enqueue = q{SELECT WHERE outbox.enqueue('order', '1', 'placed', '{}') IS NULL};
my %write = (
	'a captured INSERT' => 'INSERT INTO captured DEFAULT VALUES',
	'an adopted INSERT' => 'INSERT INTO adopted DEFAULT VALUES',
	'an INSERT and enqueue()' => "INSERT INTO plain DEFAULT VALUES; $enqueue",
	'an INSERT and two events' => "INSERT INTO plain DEFAULT VALUES; $enqueue; $enqueue");

foreach my $db (sort keys %edition)
{
	$node->safe_psql($db, q{SELECT outbox.grant_producer('app'), outbox.grant_producer('writer');
		GRANT CREATE ON SCHEMA public TO app});
	source_sql($node, 'app', q{
		CREATE SEQUENCE ids;
		CREATE TABLE captured (id bigint PRIMARY KEY DEFAULT nextval('ids'));
		CREATE TABLE adopted (LIKE captured INCLUDING ALL);
		CREATE TABLE plain (LIKE captured INCLUDING ALL);
		SELECT setval('ids', 1000), outbox.capture('captured');
		SELECT outbox.adopt('adopted', aggregate_type => '''order''', aggregate_id => 'id',
			event_type => '''placed''', payload => 'to_jsonb(id)');
		GRANT INSERT, SELECT ON captured, adopted, plain TO writer;
		GRANT USAGE ON ids TO writer}, $db);
}

# Returns "right" if lastval() gives the row's id after these statements, "refused", or else what it gave.
sub verdict
{
	my ($server, $db, $role, $statements) = @_;
	my (undef, $out, $error) =
	  $server->psql($db, "$statements; SELECT currval('ids'); SELECT lastval()", extra_params => [ '-U', $role ]);
	my ($id, $given) = split(/\n/, $out);

	return 'refused' if defined $id && !defined $given && $error =~ /lastval/ && $error =~ /returning/i;
	return defined $given && $given == $id ? 'right' : "$out $error";
}

sub expected { my ($db, $role) = @_; return $db eq 'shop' && $role ne 'writer' ? 'right' : 'refused' }

sub roles_of { my ($db) = @_; return (qw(writer reader_of_all postgres), $db eq 'shop' ? 'owner' : ()) }

foreach my $db (sort keys %edition)
{
	foreach my $role (roles_of($db))
	{
		my $name = "$edition{$db}, as $role";

		is(verdict($node, $db, $role, $write{$_}), expected($db, $role), "$name: lastval() after $_")
		  foreach sort keys %write;
		is(verdict($node, $db, $role, "$enqueue; INSERT INTO plain DEFAULT VALUES"),
			'right', "$name: it works again after an INSERT without an event");
		is(verdict($node, $db, $role, "$write{'a captured INSERT'}; INSERT INTO plain SELECT WHERE false"),
			expected($db, $role), "$name: an INSERT that draws nothing does not change that");
		is( verdict(
				$node, $db, $role,
				"BEGIN; $write{'a captured INSERT'}; PREPARE TRANSACTION 'a'; COMMIT PREPARED 'a'"),
			expected($db, $role),
			"$name: a transaction can be prepared");
		like(
			source_sql($node, $role, q{INSERT INTO captured DEFAULT VALUES RETURNING id; SELECT currval('ids')}, $db),
			qr/\A(\d{4})\n\1\z/, "$name: RETURNING and currval() give the id");
	}
}
is($node->safe_psql('shop', q{SELECT has_sequence_privilege('writer', 'outbox.use_returning_instead_of_lastval',
	'SELECT, USAGE')}), 'f', "a producer cannot read the ids of other sessions");

$node->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($node, 'backup', has_streaming => 1);
$standby->start;
$standby->promote;
foreach my $db (sort keys %edition)
{
	is(verdict($standby, $db, $_, $write{'a captured INSERT'}), expected($db, $_),
		"$edition{$db}, as $_: the same holds after a promotion")
	  foreach roles_of($db);
}

done_testing();
