# An event changes lastval(). So capture() and adopt() of both editions give a notice if the table's key has a
# sequence, and what the notice advises gives a writer the right id.

use strict;
use warnings;

use OutboxSource;
use OutboxTest;
use Test::More;

my $node = new_cluster('main');
add_source($node);
$node->safe_psql('postgres', 'CREATE ROLE writer LOGIN');
$node->safe_psql($_, q{SELECT outbox.grant_producer('app'); GRANT CREATE ON SCHEMA public TO app})
  foreach qw(postgres shop);

my $capture = q{SELECT outbox.capture('"Orders"')};
my $adopt = q{SELECT outbox.adopt('"Orders"', aggregate_type => '''order''', aggregate_id => 'id',
	event_type => '''placed''', payload => 'to_jsonb(id)')};
my %with_sequence = (
	'a serial key' => '(id serial PRIMARY KEY)',
	'an identity' => '(id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY)',
	'a shared sequence' => q{(id int PRIMARY KEY DEFAULT nextval('"shop''s ids"'))},
	'two sequences' => '(id serial, n serial, PRIMARY KEY (id, n))',
	'partitions' => '(region int DEFAULT 1, id serial, PRIMARY KEY (region, id)) PARTITION BY LIST (region);
		CREATE TABLE rest PARTITION OF "Orders" DEFAULT');
my %without_sequence = (
	'a random key' => '(id uuid PRIMARY KEY DEFAULT gen_random_uuid())',
	'a sequence beside the key' => '(id int, n serial UNIQUE, PRIMARY KEY (id) INCLUDE (n))');

# Creates the table anew, and returns the messages of the call.
sub messages_of_call
{
	my ($db, $table, $call) = @_;

	source_sql($node, 'app', qq{
		SET client_min_messages = warning;
		DROP TABLE IF EXISTS "Orders";
		CREATE SEQUENCE IF NOT EXISTS "shop's ids";
		CREATE TABLE "Orders" $table;
		SELECT setval(oid, 100) FROM pg_class WHERE relkind = 'S' AND relname ~ '_id_seq|ids'
			AND relnamespace = 'public'::regnamespace;
		GRANT INSERT, SELECT ON "Orders" TO writer;
		GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO writer}, $db);
	return ($node->psql($db, $call, extra_params => [ '-U', 'app' ]))[2];
}

foreach my $case ([ 'capture', 'postgres', $capture ], [ 'adopt', 'postgres', $adopt ], [ 'kit', 'shop', $capture ],
	[ "the kit's adopt", 'shop', $adopt ])
{
	my ($name, $db, $call) = @$case;

	foreach my $key (sort keys %without_sequence)
	{
		is(messages_of_call($db, $without_sequence{$key}, $call), '', "$name, $key: no notice");
	}
	foreach my $key (sort keys %with_sequence)
	{
		my $messages = messages_of_call($db, $with_sequence{$key}, $call);

		like($messages, qr/\A.*NOTICE: .*lastval.*\nDETAIL: .*\nHINT: .*\z/, "$name, $key: one notice") or next;
		my ($currval) = $messages =~ /(currval\('.*'\))/;

		is(source_sql($node, 'writer', qq{INSERT INTO "Orders" DEFAULT VALUES RETURNING id; SELECT $currval}, $db),
			"101\n101", '... and its hint gives the id to a writer who is no producer');
	}
	messages_of_call($db, $with_sequence{'a serial key'}, $call);
	isnt($node->safe_psql($db, 'INSERT INTO "Orders" DEFAULT VALUES; SELECT lastval()'),
		101, "$name: lastval() is wrong, as the notice says");
}

done_testing();
