# The manual's steps from the real Debezium lose and reorder no event, in both editions. The application writes all the
# time, some of its transactions span the adoption, and Debezium is behind.
#
# Needs java: scripts/test builds bench/debezium with Maven.

use strict;
use warnings;

use IPC::Run;
use JSON::PP;
use List::Util qw(uniq);
use OutboxDocs;
use OutboxPsql;
use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'no build of Debezium: scripts/test makes it, with a JDK 21 and Maven' if !$ENV{OUTBOX_DEBEZIUM};

my $STREAM = 'DebeziumStream';
my $PAGE = 'docs/reference/frameworks.md';
my ($recipe) = page_text($PAGE) =~ /^## Debezium\n(.*?)^## /ms or die 'the page has no recipe';
my $node = new_cluster('main', create_extension => 0,
	extra => "wal_level = logical\nlisten_addresses = '127.0.0.1'\nlog_statement = none\nmax_worker_processes = 16");
my ($nats, $db, $folder, $debezium, $sidecar, $handover);

sub in_source { return $node->safe_psql($db, $_[0]) }

# Returns the one block of the recipe that has these words, for this database.
sub documented
{
	my ($words) = @_;
	my @found = grep { index($_, $words) >= 0 } map { $_->{text} } blocks($PAGE);

	die "the page has no single block with $words" if @found != 1;
	return $found[0] =~ s/DATABASE shop/DATABASE $db/gr;
}

# --- the application

# Like Debezium's examples, a writer deletes its row at once. The journal keeps the ids of the committed events.
# A writer leaves a locked order alone, so a long transaction stops no other.
my $APPLICATION = <<'SQL';
CREATE TABLE orders (id int PRIMARY KEY, version int DEFAULT 0);
INSERT INTO orders SELECT generate_series(1, 10);
CREATE TABLE outboxevent (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb);
CREATE TABLE journal (id uuid PRIMARY KEY, order_id int, version int);
CREATE TABLE closed (id int PRIMARY KEY);
CREATE FUNCTION take_order() RETURNS int LANGUAGE sql AS $$
	UPDATE orders SET version = version
	WHERE id = (SELECT id FROM orders ORDER BY random() LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id $$;
CREATE FUNCTION change(order_id int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	event_id uuid := gen_random_uuid();
	changed orders;
BEGIN
	UPDATE orders SET version = version + 1 WHERE id = order_id RETURNING * INTO STRICT changed;
	INSERT INTO journal VALUES (event_id, order_id, changed.version);
	INSERT INTO outboxevent VALUES (event_id, 'order', order_id, 'changed', to_jsonb(changed));
	DELETE FROM outboxevent WHERE id = event_id;
END $$;
CREATE PROCEDURE write() LANGUAGE plpgsql AS $$
DECLARE
	order_id int;
BEGIN
	WHILE NOT EXISTS (TABLE closed) LOOP
		order_id := take_order();
		CONTINUE WHEN order_id IS NULL;
		PERFORM change(order_id) FROM generate_series(0, floor(random() * 3)::int);
		PERFORM pg_sleep(random() * 0.03);
		IF random() < 0.1 THEN ROLLBACK; ELSE COMMIT; END IF;
	END LOOP;
END $$
SQL

sub start_session
{
	my ($query, $role) = @_;
	my $session = OutboxPsql::session($node, user => $role // 'app', database => $db);

	$session->start($query);
	return $session;
}

# Returns the output of the session's query.
sub finish_session
{
	my ($session) = @_;
	my ($output, $error) = $session->finish;

	die $error if $error;
	return $output;
}

sub continue_session
{
	my ($session, $query) = @_;

	$session->start($query);
	return finish_session($session);
}

sub written { return in_source('SELECT count(*) FROM journal') }

sub let_it_write
{
	wait_for_query($node, $db, 'SELECT count(*) >= ' . (written() + 300) . ' FROM journal');
	return;
}

sub start_writers
{
	in_source('DELETE FROM closed');
	my @writers = map { start_session('CALL write()') } 1 .. 4;

	let_it_write();
	return @writers;
}

sub stop_writers
{
	my @writers = @_;

	in_source('INSERT INTO closed VALUES (1)');
	finish_session($_) foreach @writers;
	return;
}

# --- Debezium

sub debezium_log { return slurp_file("$folder/debezium.log") }
sub show_debezium_log { return diag(substr(debezium_log(), -4000)) }
sub in_stream { return $nats->info($STREAM)->{messages} }

# Apart from its names and the outbox router, the connector has its defaults. A publication of one table usually comes
# from the mode "filtered", which the recipe replaces: it reads pg_publication_tables in the session that then decodes,
# so PostgreSQL caches the emptied publication, and applies it to the WAL from before the adoption.
sub configure_debezium
{
	my ($published) = @_;
	my ($advised_mode) = $recipe =~ /`publication\.autocreate\.mode=(\w+)`/;
	my $mode = $published eq 'ALL TABLES' ? 'all_tables' : $advised_mode // 'filtered';

	append_to_file("$folder/debezium.properties", <<"END");
name=outbox
connector.class=io.debezium.connector.postgresql.PostgresConnector
offset.storage.file.filename=$folder/offsets
database.hostname=127.0.0.1
database.port=@{[ $node->port ]}
database.user=debezium
database.dbname=$db
topic.prefix=shop
plugin.name=pgoutput
publication.autocreate.mode=$mode
table.include.list=public.outboxevent
transforms=outbox
transforms.outbox.type=io.debezium.transforms.outbox.EventRouter
sink.nats.url=@{[ $nats->url ]}
END
	return;
}

sub start_debezium
{
	local $ENV{JAVA_HOME} = $ENV{OUTBOX_DEBEZIUM_JDK};
	local $ENV{JAVA_OPTS} = '-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx512m';

	$debezium = IPC::Run::start([ $ENV{OUTBOX_DEBEZIUM}, "$folder/debezium.properties" ],
		'<', '/dev/null', '>>', "$folder/debezium.log", '2>&1', init => \&OutboxNats::_die_with_parent);
	wait_for_query($node, $db, q{SELECT count(*) = 1 FROM pg_stat_replication WHERE state IN ('catchup', 'streaming')},
		explain => \&show_debezium_log);
	return;
}

sub stop_debezium
{
	$debezium->signal('TERM');
	$debezium->finish or die 'Debezium has failed: ' . debezium_log();
	wait_for_query($node, $db, 'SELECT NOT active FROM pg_replication_slots');
	return;
}

# Returns the writers, once their events flow through Debezium.
sub start_application
{
	my ($database, $published) = @_;

	($db, $folder, $nats) = ($database, PostgreSQL::Test::Utils::tempdir_short(), OutboxNats->start);
	$nats->tool('create', $STREAM, 'outbox.event.>');
	in_source('GRANT CREATE ON SCHEMA public TO app');
	source_sql($node, 'app', $APPLICATION, $db);
	in_source("CREATE PUBLICATION dbz_publication FOR $published");
	in_source('ALTER PUBLICATION dbz_publication OWNER TO debezium') if $published ne 'ALL TABLES';
	configure_debezium($published);
	start_debezium();

	# A rehearsal, or another service's move, has left this.
	in_source(q{INSERT INTO outboxevent VALUES (gen_random_uuid(), 'handover', '1', 'handover', '{}');
		DELETE FROM outboxevent});
	my @writers = start_writers();
	wait_until(60, sub { in_stream() > 0 }, \&show_debezium_log);
	return @writers;
}

# --- the steps

sub install_extension
{
	in_source("ALTER DATABASE $db SET outbox.nats_url = '@{[ $nats->url ]}'");
	in_source(q{CREATE EXTENSION outbox; SELECT outbox.grant_producer('app')});
	return;
}

sub start_sidecar
{
	append_to_file("$folder/sidecar.conf", '');
	$sidecar = OutboxSidecar->start('--source', source_conninfo($node), '--nats', $nats->url,
		'--data', "$folder/sidecar", '--config', "$folder/sidecar.conf");
	wait_until(60, sub { sidecar_sql("$folder/sidecar", 'SELECT state FROM outbox.bridge_status') eq 'active' },
		sub { diag($sidecar->log_text) });
	return;
}

sub pause_extension { return in_source(documented('outbox.pause(')) }

sub pause_kit
{
	my $step = documented('outbox.pause(');

	source_sql($node, 'owner', $recipe =~ /`(SELECT outbox.source_confirm.*?)`/);
	append_to_file("$folder/sidecar.conf", "$_\n") foreach $step =~ /ALTER DATABASE \w+ SET (.*);/g;
	$sidecar->finish('TERM');
	start_sidecar();
	source_sql($node, 'owner', $step =~ s/ALTER DATABASE.*//gr);
	wait_for_query($node, $db, q{SELECT state = 'done' FROM outbox.requests});
	return;
}

sub step_2
{
	$handover = in_source('SELECT gen_random_uuid()');
	return documented("adopt('outboxevent'") =~ s/NEW_ID/$handover/r;
}

# This setting of psql lets a transaction go on after an error.
sub time_out_in_psql
{
	my $open = start_session('BEGIN; SELECT change(take_order())');

	finish_session($open);
	$node->psql($db, "\\set ON_ERROR_ROLLBACK on\n" . step_2() =~ s/'5s'/'100ms'/r,
		on_error_stop => 0, stderr => \my $error);
	continue_session($open, 'COMMIT');
	like($error . in_source('SELECT pubinsert FROM pg_publication'), qr/lock timeout.*t\z/s,
		'a step 2 that times out changes nothing');
	return;
}

# Two transactions have written their events, so the adoption waits for them. Three others have begun under the old
# publication, and write their events under the new one.
sub adopt_among_long_transactions
{
	my ($role) = @_;
	my %early = map { $_ => start_session('BEGIN; SELECT change(take_order())') } qw(COMMIT ROLLBACK);
	my @late = map { { session => start_session("BEGIN ISOLATION LEVEL $_->[0]"), end => $_->[1] } }
	  [ 'READ COMMITTED', 'COMMIT' ], [ 'READ COMMITTED', 'ROLLBACK' ], [ 'REPEATABLE READ', 'COMMIT' ];

	finish_session($_) foreach values %early, map { $_->{session} } @late;
	$_->{order} = take_order_in($_->{session}) foreach @late;
	let_it_write();

	my $adoption = start_session(step_2(), $role);
	wait_for_query($node, $db,
		q{SELECT EXISTS (SELECT FROM pg_locks WHERE relation = 'outboxevent'::regclass AND NOT granted)});
	continue_session($early{$_}, $_) foreach keys %early;
	finish_session($adoption);

	continue_session($_->{session}, "SELECT change($_->{order}); $_->{end}") foreach @late;
	let_it_write();
	return;
}

# Under REPEATABLE READ, that fails if another writer has just changed the order.
sub take_order_in
{
	my ($session) = @_;

	while (1)
	{
		$session->start('SELECT take_order()');
		my ($order, $error) = $session->finish;

		return $order if !$error;
		die $error if ($session->reports)[0]{C} ne '40001';
		continue_session($session, 'ROLLBACK AND CHAIN');
	}
}

sub wait_for_handover
{
	my ($subject) = $recipe =~ /^3\. .*?`(.*?)`/m or die 'step 3 names no subject';

	wait_until(60, sub { grep { index($_->{headers}{id}, $handover) >= 0 } $nats->dump($STREAM, $subject) },
		\&show_debezium_log);
	unlike(debezium_log(), qr/\bERROR\b/, 'Debezium runs without errors');
	return;
}

sub drop_slot_and_resume
{
	my ($slot_role, $operator) = @_;

	source_sql($node, $slot_role, documented('pg_drop_replication_slot'), $db);
	source_sql($node, $operator, documented('outbox.resume('), $db);
	let_it_write();
	return;
}

# --- the consumer

# Reads both forms of a message, as the recipe's table describes them.
sub event_of
{
	my ($message) = @_;
	my ($id, $body) = ($message->{headers}{id}, decode_json($message->{payload}));

	return { %$body, event_id => $id, is_new => 1 } if !$body->{schema};
	return { %{ decode_json($body->{payload}) }, event_id => decode_json($id)->{payload} };
}

sub check_none
{
	my ($name, @found) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return is(scalar(@found), 0, $name) || diag("such as $found[0]");
}

sub check_stream
{
	is(in_source(q{SELECT outbox.flush('120 s')}), 't', 'all events are published');

	my %committed = split(/[|\n]/, in_source(q{SELECT id, order_id || '/' || version FROM journal}));
	my @messages = grep { $_->{subject} ne 'outbox.event.handover' } $nats->dump($STREAM);
	my @events = map { event_of($_) } @messages;
	my (%first, %last_version, @overtaken, @doubled);

	foreach my $event (@events)
	{
		my ($id, $order, $version) = @$event{qw(event_id id version)};

		# Only Debezium may repeat an event, and only one of its own.
		push @doubled, $id if $first{$id} && ($event->{is_new} || $first{$id}{is_new});
		next if $first{$id};
		$first{$id} = $event;
		push @overtaken, "$order/$version after $last_version{$order}" if $version <= ($last_version{$order} // 0);
		$last_version{$order} = $version;
	}
	note(sprintf('%d events, %d messages, %d of them new',
		scalar(keys %committed), scalar(@events), scalar(grep { $_->{is_new} } @events)));

	check_none('each committed event arrives', map { $committed{$_} } grep { !$first{$_} } keys %committed);
	check_none('no other event does',
		grep { ($committed{$_} // '') ne "$first{$_}{id}/$first{$_}{version}" } keys %first);
	check_none("first arrivals are in their aggregate's order", @overtaken);
	check_none('the move repeats no event', @doubled);
	is_deeply([ uniq map { $_->{subject} } @messages ], ['outbox.event.order'], 'all have the old subject');
	is($messages[-1]{msg_id}, $events[-1]{event_id}, "a new message has its row's id as Nats-Msg-Id");
	is(in_source('SELECT slot_name FROM pg_replication_slots UNION SELECT pubname FROM pg_publication'),
		'', 'no slot or publication is left');
	ok(wait_for_query($node, $db, q{SELECT bool_and(verdict = 'ok') FROM outbox.health()}), 'health() is ok');
	return;
}

add_source($node);
$node->safe_psql('postgres', 'CREATE DATABASE quiet; CREATE ROLE debezium LOGIN REPLICATION IN ROLE app;
	CREATE ROLE admin LOGIN REPLICATION IN ROLE app, debezium');

subtest 'with the kit and no superuser, while Debezium is down' => sub {
	my @writers = start_application('shop', 'TABLE outboxevent');

	start_sidecar();
	pause_kit();
	stop_debezium();
	adopt_among_long_transactions('admin');
	start_debezium();
	wait_for_handover();
	stop_debezium();
	drop_slot_and_resume('admin', 'owner');
	stop_writers(@writers);
	check_stream();
	$sidecar->finish('TERM');
};

subtest 'with stopped writers' => sub {
	my @writers = start_application('quiet', 'TABLE outboxevent');

	install_extension();
	pause_extension();
	$debezium->signal('STOP');
	let_it_write();
	stop_writers(@writers);
	in_source(step_2() =~ s/ALTER PUBLICATION.*//r);
	$debezium->signal('CONT');
	wait_for_handover();
	stop_debezium();
	@writers = start_writers();
	drop_slot_and_resume('postgres', 'postgres');
	stop_writers(@writers);
	check_stream();
};

subtest 'with the extension and the default publication of all tables, while Debezium stalls' => sub {
	my @writers = start_application('postgres', 'ALL TABLES');

	install_extension();
	pause_extension();
	time_out_in_psql();
	$debezium->signal('STOP');
	adopt_among_long_transactions('postgres');
	$debezium->signal('CONT');
	wait_for_handover();
	stop_debezium();
	drop_slot_and_resume('postgres', 'postgres');
	stop_writers(@writers);
	check_stream();
};

subtest 'with other types of columns' => sub {
	$node->safe_psql('postgres', 'CREATE DATABASE other');
	$db = 'other';
	install_extension();
	pause_extension();
	in_source(q{
		CREATE TABLE outboxevent (id varchar(36), aggregatetype text, aggregateid text, type text, payload bytea);
		ALTER TABLE outboxevent OWNER TO app;
		GRANT CREATE ON SCHEMA public TO app;
		CREATE PUBLICATION dbz_publication FOR TABLE outboxevent});
	is(($node->psql($db, step_2()))[0], 0, 'step 2 fits them');
	like(($node->psql($db, documented("adopt('outboxevent'")))[2], qr/uuid: "NEW_ID"/, 'it needs an id of your own');
};

check_no_crash($node);
done_testing();
