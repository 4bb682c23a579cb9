# The recipes of docs/migrating.md for frameworks that we cannot install, on tables like theirs, in both editions.
# adopt_debezium.pl runs the steps from Debezium, and go/watermill.pl those from Watermill. dotnet/adoptions.pl runs
# the others with their frameworks.

use strict;
use warnings;

use IPC::Run;
use OutboxDocs;
use OutboxPsql;
use OutboxSource;
use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => "outbox.workers = 0\nclient_min_messages = warning\nwal_level = logical\n");
my $frameworks = page_text('docs/reference/frameworks.md');
my @blocks = map { $_->{text} } map { blocks($_) } 'docs/migrating.md', 'docs/reference/frameworks.md';
my @tables = page_text('sql/adopt.sql') =~ /^(CREATE TABLE (?:"OutboxMessage"|event_publication) .*?;)$/msg;
my %untried = map { $_ => 1 } map { /adopt\('([^']+)'/ } @blocks;

sub documented
{
	my ($table) = @_;

	delete $untried{$table};
	return map { s/^(?:BEGIN|COMMIT);$//mgr } grep { /adopt\('\Q$table\E'/ } @blocks;
}

# Inserts rows before and after an adoption, and rolls all back. Returns an expression for each event, and what a
# query then finds.
sub adopted
{
	my ($call, $insert, $expression, $query) = @_;
	my (undef, @lines) = split(/\n/, sql(qq{
		BEGIN; $insert; $call; $insert;
		SELECT string_agg($expression, ' ' ORDER BY position) FROM outbox.events;
		SELECT array_to_string(ARRAY($query ORDER BY 1), ' ');
		ROLLBACK}));

	return \@lines;
}

# Returns the call that adopts MassTransit's table with the condition that the refusal's hint names.
sub with_commands
{
	my $call = q{SELECT outbox.adopt('"OutboxMessage"', 'masstransit'};
	my ($condition) = error_of("$call)") =~ /^HINT: .*(condition => .*)\.$/m;

	return "$call, $condition)";
}

sub check_masstransit
{
	my $insert = <<'SQL';
INSERT INTO "OutboxMessage" ("MessageId", "SentTime", "ContentType", "MessageType", "Body", "EnqueueTime", "RequestId",
	"OutboxId", "InboxMessageId")
SELECT gen_random_uuid(), now(), 'application/vnd.masstransit+json',
	format('urn:message:Shop:%s;urn:message:Shop:Any', type),
	format('{"message": %s}', body), now() + delay, md5(request)::uuid, md5(save)::uuid, md5(consumed)::uuid
FROM (VALUES
	('OrderChanged', '{"orderId": 7}', interval '1 day', NULL, 'a', NULL),
	('OrderChanged', '{"orderId": 7, "note": "\u0000"}', NULL, NULL, 'a', NULL),
	('ShipOrder', '{"orderId": 7}', NULL, NULL, 'a', NULL),
	('OrderChanged', '{"orderId": 7}', NULL, NULL, 'b', NULL),
	('SaleStarted', '{}', NULL, NULL, NULL, 'c'),
	('Response', '{"orderId": 7}', NULL, 'request', NULL, 'c')) v(type, body, delay, request, save, consumed)
SQL
	my $aggregate = q{CASE replace(aggregate_id, '-', '')
		WHEN replace(event_id::text, '-', '') THEN 'own'
		WHEN md5('a') THEN 'a' WHEN md5('b') THEN 'b' WHEN md5('c') THEN 'c' ELSE aggregate_id END};
	my $left = q{SELECT substring("MessageType", 'Shop:(\w+)') FROM "OutboxMessage"};

	is_deeply(
		adopted(documented('"OutboxMessage"'), $insert, $aggregate, $left),
		[ 'own 7 7 own own 7 7 own', 'Response Response ShipOrder ShipOrder' ],
		'MassTransit keeps commands and responses, and the due events of an order are one aggregate');

	my $preset = adopted(with_commands(), $insert, $aggregate, $left);
	is($preset->[0], 'own a a b c own a a b c', 'with the preset alone, a scheduled message holds up no other');
	is($preset->[1], 'Response Response', '... and responses stay on the bus');
	return;
}

# An INSERT of rows as MassTransit 8.5 writes them while a consumer handles a request. Each is an OrderChanged of
# order 7, and is published unless it names a queue. Only a response has the RequestId. Headers is null without any.
sub consumer_saves
{
	my @rows = @_;
	my @values;

	foreach my $row (@rows)
	{
		my $headers = $row->{trace} && qq({"MT-Activity-Id": "$row->{trace}"});
		my $message = '{"orderId": 7}';
		my $envelope = qq({"message": $message, "headers": @{[ $headers // '{}' ]}});
		my $path = $row->{response} ? 'requester' : $row->{queue} && "$row->{queue}?bind=true";
		my @texts = (
			$row->{raw} ? ('application/json', $message) : ('application/vnd.masstransit+json', $envelope),
			$headers,
			'loopback://localhost/' . ($path // 'urn:message:Shop:OrderChanged'));

		push @values, join(', ', (map { defined ? "'$_'" : 'NULL' } @texts), $row->{response} ? 'true' : 'false');
	}
	return qq{
		INSERT INTO "OutboxMessage" ("MessageId", "SentTime", "InboxMessageId", "MessageType",
			"ContentType", "Body", "Headers", "DestinationAddress", "RequestId")
		SELECT gen_random_uuid(), now(), md5('consumed')::uuid, 'urn:message:Shop:OrderChanged',
			content_type, body, headers, destination, CASE WHEN is_response THEN md5('request')::uuid END
		FROM (VALUES (@{[ join('), (', @values) ]})) v(content_type, body, headers, destination, is_response)};
}

sub check_masstransit_consumers
{
	my ($call) = documented('"OutboxMessage"');
	my $preset = with_commands();
	my $left = q{SELECT substring("DestinationAddress", 'localhost/(\w+)') FROM "OutboxMessage"};
	my $answering = consumer_saves({}, { response => 1 });

	is_deeply(adopted($call, $answering, q{'event'}, $left), [ 'event event', 'requester requester' ],
		'a type that a consumer publishes and responds with makes one event, and the response stays on the bus');
	is_deeply(adopted($preset, $answering, q{'event'}, $left), [ 'event event', 'requester requester' ],
		'... also with the preset alone');

	my $taking_responses = $call =~ s/"RequestId" IS NULL/true/r;
	my $again = qq{$taking_responses; SELECT outbox.unadopt('"OutboxMessage"'); $call};
	like(sql("BEGIN; $again; $answering; SELECT count(*) FROM outbox.events; $left; ROLLBACK"),
		qr/^1\nrequester\z/m, '... and after a repeated adoption');

	is(adopted($call, consumer_saves({}, { raw => 1 }), 'aggregate_id', $left)->[0],
		'7 7 7 7', "raw JSON has its order's aggregate, like an envelope");

	my $sending = consumer_saves({}, { queue => 'billing' }, { queue => 'mails' });
	my $exclusion = join(' ', $frameworks =~ /`(AND [^`]*"DestinationAddress"[^`]*)`/);
	my $excluding = $call =~ s/(condition => \$\$.*?)\$\$/$1 $exclusion\$\$/sr;
	is_deeply(adopted($call, $sending, 'aggregate_id', $left), ['7 7 7 7 7 7'], 'each Send() makes an event');
	is_deeply(adopted($excluding, $sending, 'aggregate_id', $left), [ '7 7 7 7', 'billing billing' ],
		'... unless the condition excludes its queue, as the page shows');

	my $trace = '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01';
	my $header = q{coalesce(headers->>'traceparent', 'none')};
	is(adopted($call, consumer_saves({ trace => $trace }, { trace => $trace, raw => 1 }), $header, $left)->[0],
		join(' ', ($trace) x 4), 'an event continues the trace, also with raw JSON');
	is_deeply(adopted($call, consumer_saves({}, { trace => 'no\r\n\u0000' }, { trace => '|1.2.' }), $header, $left),
		['none none none none none none'], 'a missing or malformed trace costs no event');
	return;
}

# One consumer makes the change, and inserts its message once another waits for that row. The other runs its statements
# in one transaction. Returns the errors of both.
sub race
{
	my ($database, $change, @others) = @_;
	my $consumer = $node->background_psql($database, on_error_stop => 0);
	my $errors = '';

	$consumer->query_safe("BEGIN; $change");
	my $other = IPC::Run::start(
		[ qw(psql -Xq --dbname), $node->connstr($database), '--command', join('; ', @others) ],
		'<', '/dev/null', '>', '/dev/null', '2>', \$errors);
	wait_for_query($node, $database, 'SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)')
	  or die 'the other consumer does not wait for the row';
	$consumer->query(consumer_saves({}) . '; COMMIT');
	$errors .= $consumer->{stderr};
	$other->finish;
	$consumer->quit;
	return $errors;
}

# EF Core sorts the statements of one save by their tables, so the message precedes a change of "Shipments".
sub check_masstransit_deadlock
{
	my ($database) = @_;
	my $change = 'UPDATE "Shipments" SET changes = changes + 1';

	sql(join('; ', 'CREATE TABLE "Shipments" AS SELECT 0 AS changes', documented('"OutboxMessage"')));
	is(race($database, $change, $change, consumer_saves({})), '',
		'consumers that save before they publish both commit');
	is(sql('SELECT count(*) FROM outbox.events'), 2, '... with their events');
	like(race($database, $change, consumer_saves({}), $change), qr/deadlock detected/,
		'one that saves its row with its message deadlocks, as the page warns');
	return;
}

sub check_spring_modulith
{
	my $insert = <<'SQL';
INSERT INTO event_publication
SELECT gen_random_uuid(), coalesce('org.springframework.modulith.events.support.' || listener, 'shop.Mails')
	|| '.externalize(java.lang.Object)', 'shop.' || type, '{"cardNumber": "4111", "n": 1}', to_timestamp(moment)
FROM (VALUES ('EventExternalizerModuleListener', 'OrderChanged', 2), ('DelegatingEventExternalizer', 'SaleStarted', 1),
	('EventExternalizerModuleListener', 'ShipOrder', 3), (NULL, 'OrderChanged', 4)) v(listener, type, moment)
SQL
	my $left = 'SELECT event_type FROM event_publication WHERE completion_date IS NULL';
	my ($payload) = $frameworks =~ /`(payload => .*?serialized_event.*?)`/;
	my $call = "SELECT outbox.adopt('event_publication', 'spring-modulith', $payload);";

	is( adopted($call, $insert, 'payload::text', $left)->[0],
		join(' ', ('{"n": 1}') x 6), "the page's payload for Spring Modulith leaves out a private field");
	return;
}

sub check_any_table
{
	my ($call) = documented('shop.events');
	my $with_function = $call =~ s/'kind'/'shop.checked(kind)'/r;
	my $insert = q{INSERT INTO shop.events VALUES (2, 'paid'), (1, 'placed'), (3, 'ship')};

	sql(q{
		CREATE SCHEMA shop;
		CREATE TABLE shop.events (number bigserial, kind text, order_id int DEFAULT 1, body bytea,
			created_at timestamptz, sent_at timestamptz, id uuid PRIMARY KEY DEFAULT gen_random_uuid());
		CREATE FUNCTION shop.checked(kind text) RETURNS text LANGUAGE plpgsql STRICT
			AS 'BEGIN ASSERT kind IS NOT NULL; RETURN kind; END'});
	is_deeply(
		adopted($call, $insert, 'event_type', 'SELECT kind FROM shop.events WHERE sent_at IS NULL'),
		[ 'placed paid paid placed', 'ship ship' ], 'any table keeps other kinds, and its backlog is sorted');
	is(error_of("BEGIN; $with_function COMMIT"), '', 'a function that fails on null works if it is STRICT');
	return;
}

# Debezium's recipe says that lint() reports a forgotten slot.
sub check_forgotten_slot
{
	my $findings = q{FROM outbox.lint() WHERE object ~ 'slot'};
	my $reader = OutboxPsql::session($node, user => 'postgres', database => 'postgres');

	use_node($node, 'postgres');
	sql_in('template1', q{
		SELECT pg_create_physical_replication_slot('standby');
		SELECT pg_create_logical_replication_slot('elsewhere', 'pgoutput')});
	$reader->start(q{SELECT pg_create_logical_replication_slot('active', 'pgoutput', temporary => true)});
	is(($reader->finish)[1], '', 'a session holds a slot');
	sql(q{SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')});

	is(sql("SELECT object $findings"), 'replication slot forgotten',
		'lint() names only the inactive logical slot of this database');
	is(sql(qq{BEGIN; SELECT FROM outbox.adoptions a, outbox.unadopt(a."table"); SELECT count(*) $findings; ROLLBACK}),
		0, '... and none without an adoption');
	sql(sql("SELECT remedy $findings") =~ /(SELECT .*?;)/);
	is(sql("SELECT object $findings"), '', 'its remedy drops the slot');
	return;
}

add_source($node);
foreach my $database (qw(postgres shop))
{
	use_node($node, $database);
	sql($_) foreach @tables, grep { /^CREATE FUNCTION/ } @blocks;
	check_masstransit();
	check_masstransit_consumers();
	check_spring_modulith();
	check_any_table();
	check_masstransit_deadlock($database);
}
check_forgotten_slot();

# No SQL cures these.
like($frameworks, qr/\Q$_\E/, "MassTransit's recipe warns of $_")
  foreach 'Envelope<T>', 'Send()', 'SaveChangesAsync()', 'Quartz';

my $real = page_text('test/t/dotnet/adoptions.pl');
is_deeply([ grep { $real !~ /move\(.*'\Q$_\E'/ } sort keys %untried ],
	[qw(outboxevent watermill_forwarder_topic)], "each other call runs with its framework, or has its own file");
is_deeply([ grep { /adopt\(/ && !/\bmark => |'ef-core'/ } map { $_->{text} } blocks('docs/migrating.md') ],
	[], "the guide's calls mark rows, so its steps leave none behind");

done_testing();
