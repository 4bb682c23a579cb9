# The kit's adopt() does what the extension's does. An adoption outlasts a second run of the kit, a restore and the move
# to the extension.

use strict;
use warnings;

use OutboxDocs;
use OutboxNode qw(checkout);
use OutboxSource;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

# PostgreSQL ends no deadlock here, so adopt() has to.
my $node = new_cluster('main', extra => "outbox.workers = 0\ndeadlock_timeout = 1h\n");

add_source($node);
use_node($node, 'shop');

# Runs SQL in both editions, and compares the results and messages. Returns those of the kit.
sub same_in_both
{
	my ($sql, $name) = @_;
	my ($kit, $extension) = map { join("\n", $node->psql($_, $sql)) } qw(shop postgres);

	is_deeply([ split(/\n/, $kit) ], [ split(/\n/, $extension) ], $name);
	like($kit, qr/\A0\n/, '... and the script runs to its end');
	return $kit;
}

# --- beside the extension

same_in_both(q{
	SELECT proname, md5(pg_get_functiondef(oid)) FROM pg_proc
	WHERE proname ~ '^(un)?adopt' AND proname NOT IN ('adoption_check', 'adoption_valid_headers') ORDER BY 1},
	'the functions are the same');

my $helpers = slurp_file(checkout() . '/test/sql/regress/begin.psql') =~ s/^CREATE EXTENSION.*//mr;
same_in_both($helpers . slurp_file(checkout() . '/sql/adopt.sql') =~ s/^\\.*//mgr, 'each preset and each refusal');

my $adopt = q{SELECT outbox.adopt('messages', 'debezium', headers => 'metadata', subject => 'topic',
	content_type => 'format', backlog => 'true', mark => 'delete')};

sql('CREATE ROLE writer LOGIN; CREATE ROLE heir');
sql_in($_, q{
	GRANT CREATE ON SCHEMA public TO app, heir;
	SELECT outbox.grant_producer('app'), outbox.grant_producer('heir');
	SET ROLE app;
	CREATE TABLE messages (aggregateid text, metadata text DEFAULT '{"k": "v"}', topic text, format text,
		created_at timestamptz, aggregatetype text DEFAULT 'a', type text DEFAULT 'e', payload text,
		id uuid PRIMARY KEY DEFAULT gen_random_uuid());
	CREATE VIEW recent AS TABLE messages;
	GRANT INSERT ON messages TO writer;
	GRANT ALL ON messages TO heir}) foreach qw(shop postgres);

same_in_both(qq{$helpers
	SET ROLE app;
	SELECT pg_temp.attempt(\$\$SELECT outbox.adopt('recent', 'debezium')\$\$);
	SET ROLE heir;
	SELECT pg_temp.attempt(\$\$$adopt\$\$)}, "a view is refused, and so is another role's table");

my $metadata = same_in_both(qq{$helpers
	BEGIN; SET LOCAL ROLE app; $adopt; SET LOCAL ROLE writer;
	INSERT INTO messages VALUES
		('m', '{"k": 1, "traceparent": "1"}', 'a.b', 'a/b', 'infinity'),
		('m', '[]', '', '', NULL);
	SELECT split_part(pg_temp.attempt('INSERT INTO messages (aggregateid, ' || rest), chr(10), 1)
	FROM unnest(ARRAY[
		\$\$metadata) VALUES ('m', '{"Nats-Msg-Id": "1"}')\$\$,
		\$\$metadata) VALUES ('m', 'broken')\$\$,
		\$\$topic) VALUES ('m', 'a b')\$\$,
		\$\$format) VALUES ('m', ' a')\$\$,
		\$\$metadata, payload) VALUES ('m', json_build_object('big', repeat('x', 65000)), repeat('x', 990000))\$\$]) rest;
	RESET ROLE;
	SELECT headers, subject, content_type FROM outbox.history('a', 'm') ORDER BY position;
	ROLLBACK}, 'metadata is sent, or its row fails');
is(scalar(() = $metadata =~ /has invalid metadata/g), 5, '... for each invalid value');

# --- a writer holds an aggregate of the backlog, and then wants the table

my ($writer, $adopter) = map { $node->background_psql('shop') } 1 .. 2;
my $waiting = q{SELECT count(*) FROM pg_locks WHERE relation = 'messages'::regclass AND NOT granted};

sql(q{INSERT INTO messages (aggregateid, type) VALUES ('held', 'backlog')});
$writer->query_safe(q{BEGIN; SELECT outbox.enqueue('a', 'held', 'enqueued', '{}')});
sql(q{BEGIN; DELETE FROM messages WHERE false; PREPARE TRANSACTION 'gate'});
$adopter->query_until(qr/sent/, "\\echo sent\nSET ROLE app; $adopt;\n");
ok(wait_for_query($node, 'shop', $waiting, expected => 1), 'adopt() waits for the table');
$writer->query_until(qr/sent/, "\\echo sent\nINSERT INTO messages (aggregateid, type) VALUES ('held', 'row'); END;\n");
ok(wait_for_query($node, 'shop', $waiting, expected => 2), 'and the writer waits behind it');
sql(q{COMMIT PREPARED 'gate'});
ok(wait_for_query($node, 'shop', 'SELECT count(*) = 1 FROM outbox.adoptions'), 'adopt() succeeds') or die 'a deadlock';
$_->quit foreach $writer, $adopter;
is(sql(q{SELECT event_type FROM outbox.history('a', 'held') ORDER BY position}),
	"enqueued\nbacklog\nrow", '... and has let the writer go first');

# --- health

my $findings = q{SELECT verdict, reason FROM outbox.health() WHERE reason ~ '^adoption'};

foreach my $case ([ 'DISABLE TRIGGER USER', 'critical|adoption_disabled' ],
	[ 'OWNER TO heir', 'warning|adoption_unsafe' ])
{
	my ($change, $finding) = @$case;

	is(sql("ALTER TABLE messages $change; $findings"), $finding, "health() reports $change");
	my ($remedy) = sql(q{SELECT remedy FROM outbox.health() WHERE reason ~ '^adoption'}) =~ /(ALTER .*?;)/;
	is(sql("$remedy $findings"), '', '... until its remedy has run');
}

# --- the life of an adoption

my $aggregate = 0;

sub goes_on
{
	my ($db, $name) = @_;

	source_sql($node, 'writer', 'INSERT INTO messages VALUES (' . ++$aggregate . ')', $db);
	is( sql_in($db, "SELECT headers FROM outbox.history('a', '$aggregate');
			SELECT preset, backlog FROM outbox.adoptions WHERE adopted_by = 'heir'::regrole; TABLE messages"),
		qq{{"k": "v"}\ndebezium|2}, "the adoption goes on after $name");
	return;
}

run_kit($node);
goes_on('shop', 'a second run of the kit');

my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';
sql('CREATE DATABASE restored OWNER owner');
system_or_bail('pg_dump', '-Fc', '-f', $dump, '-d', $node->connstr('shop'));
system_or_bail('pg_restore', '-d', $node->connstr('restored'), $dump);
goes_on('restored', 'a restore');

sql(q{
	CREATE ROLE former; GRANT CREATE ON SCHEMA public TO former; SELECT outbox.grant_producer('former');
	CREATE TABLE unused (LIKE messages); ALTER TABLE unused OWNER TO former;
	SET ROLE former; SELECT outbox.adopt('unused', 'debezium'); RESET ROLE;
	SELECT outbox.revoke_producer('former')});
sql(map { $_->{text} } grep { $_->{text} =~ /RENAME TO outbox_kit/ } blocks('docs/upgrading.md'));
sql('SET client_min_messages = warning; DROP SCHEMA outbox_kit CASCADE');
goes_on('shop', 'the move to the extension');
is(sql(q{SELECT kind FROM outbox.grants WHERE role = 'former'}), '', 'a revoked adopter does not become a producer');
like(error_of('DROP EXTENSION outbox'), qr/outbox_adopted on table messages/, 'the adoption depends on the extension');

check_no_crash($node);
done_testing();
