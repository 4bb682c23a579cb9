# An event leaves lastval() alone, in both editions and for every role. So PHP's lastInsertId() returns the row's id.

use strict;
use warnings;

use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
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

# Returns "right" if lastval() gives the row's id after these statements, or else what it gave.
sub verdict
{
	my ($server, $db, $role, $statements) = @_;
	my (undef, $out, $error) =
	  $server->psql($db, "$statements; SELECT currval('ids'); SELECT lastval()", extra_params => [ '-U', $role ]);
	my ($id, $given) = split(/\n/, $out);

	return defined $given && $given == $id ? 'right' : "$out $error";
}

sub roles_of { my ($db) = @_; return (qw(writer reader_of_all postgres), $db eq 'shop' ? 'owner' : ()) }

foreach my $db (sort keys %edition)
{
	foreach my $role (roles_of($db))
	{
		my $name = "$edition{$db}, as $role";

		is(verdict($node, $db, $role, $write{$_}), 'right', "$name: lastval() after $_")
		  foreach sort keys %write;
		is(verdict($node, $db, $role, "$enqueue; INSERT INTO plain DEFAULT VALUES"),
			'right', "$name: it works again after an INSERT without an event");
		is(verdict($node, $db, $role, "$write{'a captured INSERT'}; INSERT INTO plain SELECT WHERE false"),
			'right', "$name: an INSERT that draws nothing does not change that");
		is( verdict(
				$node, $db, $role,
				"BEGIN; $write{'a captured INSERT'}; PREPARE TRANSACTION 'a'; COMMIT PREPARED 'a'"),
			'right',
			"$name: a transaction can be prepared");
		like(
			source_sql($node, $role, q{INSERT INTO captured DEFAULT VALUES RETURNING id; SELECT currval('ids')}, $db),
			qr/\A(\d{4})\n\1\z/, "$name: RETURNING and currval() give the id");
	}
}

my $php = <<'PHP';
$db = new PDO($argv[1], 'writer');
foreach (array_slice($argv, 2) as $statements) {
    foreach (explode(';', $statements) as $statement) {
        $db->prepare($statement)->execute();
    }
    echo $db->lastInsertId() === $db->lastInsertId('ids') ? 'right ' : 'wrong ';
}
PHP

foreach my $db (sort keys %edition)
{
	my $dsn = 'pgsql:host=' . $node->host . ';port=' . $node->port . ";dbname=$db";

	is(join('', run_command([ 'php', '-r', $php, $dsn, values %write ])), 'right ' x keys(%write),
		"$edition{$db}: PDO's lastInsertId() returns the row's id");
	like(($node->psql($db, "$enqueue; SELECT lastval()"))[2], qr/lastval is not yet defined/,
		"$edition{$db}: an event alone leaves lastval() undefined");

	# Each client has its own aggregate, so only the drawing of positions keeps them apart.
	$node->pgbench("-n -c 8 -t 100 $db", 0, [qr{processed: 800/800}], [qr/^$/], "$edition{$db}: writers draw at once",
		{ "enqueue_$db" => q{SELECT outbox.enqueue('crowd', 'client' || :client_id, 'placed', '{}')} });
	is($node->safe_psql($db, q{SELECT count(DISTINCT position), max(position) - min(position) + 1
		FROM outbox.events WHERE aggregate_type = 'crowd'}), '800|800', '... and get each position once');
}

# A crash must not bring back the positions of a prepared transaction, whose rows no query sees.
$node->safe_psql($_, "BEGIN; $enqueue; PREPARE TRANSACTION '$_'") foreach keys %edition;
$node->stop('immediate');
$node->start;
foreach my $db (sort keys %edition)
{
	$node->safe_psql($db, q{SELECT outbox.enqueue('crashed', '1', 'placed', '{}');} . "COMMIT PREPARED '$db'");
	is($node->safe_psql($db, 'SELECT aggregate_type FROM outbox.events ORDER BY position DESC LIMIT 1'), 'crashed',
		"$edition{$db}: positions go on rising after a crash");
}

$node->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($node, 'backup', has_streaming => 1);
$standby->start;
$standby->promote;
foreach my $db (sort keys %edition)
{
	is(verdict($standby, $db, $_, $write{'a captured INSERT'}), 'right',
		"$edition{$db}, as $_: the same holds after a promotion")
	  foreach roles_of($db);
}

done_testing();
