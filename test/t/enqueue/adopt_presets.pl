# The presets of adopt() treat rows as their frameworks do. A table that release 1.3.0 has adopted goes on after the
# update, and lint() says how it gets the same treatment.

use strict;
use warnings;

use OutboxDocs;
use OutboxRelease;
use OutboxSql;
use OutboxTest;
use Test::More;

my $install = release_install('1.3.0');
my $node = new_cluster('main', install_path => $install->{path}, extra => "outbox.workers = 0\n");
my $id = 'id uuid PRIMARY KEY DEFAULT gen_random_uuid()';
my ($old_listener, $listener) = map { "org.springframework.modulith.events.support.$_.externalize(java.lang.Object)" }
  qw(DelegatingEventExternalizer EventExternalizerModuleListener);
my %adopt = (
	spring => q{'spring-modulith'},
	own_listener => q{'spring-modulith', condition => 'listener_id = ''own'''},
	wolverine => q{'wolverine', condition => 'true'},
	polled => q{'pg-transactional-outbox'},
	'"OutboxMessage"' => q{'masstransit', condition => 'true'},
	with_headers => q{'debezium', headers => 'metadata'},
	plain => q{'debezium'});

use_node($node);
sql(<<"SQL");
CREATE TABLE spring (event_type text, listener_id text, status text, completion_date timestamptz,
	serialized_event text, publication_date timestamptz DEFAULT clock_timestamp(), $id);
CREATE TABLE own_listener (LIKE spring INCLUDING ALL);
CREATE TABLE wolverine (message_type varchar, deliver_by timestamptz, body bytea, $id);
CREATE TABLE polled (message_type text, locked_until timestamptz DEFAULT 'epoch', aggregate_type text DEFAULT 'a',
	aggregate_id text DEFAULT '1', payload jsonb, processed_at timestamptz, abandoned_at timestamptz, $id);
CREATE TABLE "OutboxState" ("Created" timestamptz, "OutboxId" uuid PRIMARY KEY DEFAULT gen_random_uuid());
CREATE TABLE "OutboxMessage" ("MessageType" text, "OutboxId" uuid REFERENCES "OutboxState", "InboxMessageId" uuid,
	"Body" text, "SequenceNumber" bigserial PRIMARY KEY);
CREATE TABLE plain (type text, metadata json, aggregatetype text DEFAULT 'a', aggregateid text DEFAULT '1',
	payload text, $id);
CREATE TABLE with_headers (LIKE plain INCLUDING ALL);
SQL

my $seen = 0;

# Runs statements, and returns the types of the events that are new since the last call.
sub forwarded
{
	my ($statements) = @_;

	sql("SET client_min_messages = error; $statements");
	my @types = split(/\n/, sql("SELECT event_type FROM outbox.events ORDER BY position OFFSET $seen"));
	$seen += @types;
	return "@types";
}

# Returns the tables that have a finding of lint() after these statements, which are rolled back.
sub linted
{
	my ($problem, @statements) = @_;
	my $tables = "SELECT 'found:', string_agg(substr(object, 8), ' ') FROM outbox.lint() WHERE problem ~ '$problem'";

	return sql(join('; ', 'BEGIN', @statements, $tables, 'ROLLBACK')) =~ s/.*found:\|//sr;
}

sub adopt { my ($table, @more) = @_; return "SELECT outbox.adopt('$table', " . join(', ', $adopt{$table}, @more) . ')' }

# --- adoptions of the release

sql(adopt($_)) foreach sort keys %adopt;

# A completed row whose event is not in the log, as after retention.
sql(q{SET session_replication_role = replica; INSERT INTO own_listener VALUES ('sent', 'own', NULL, now())});
update_node($node, $install, 'postgres');
is( forwarded(qq{
		INSERT INTO spring VALUES ('a', '$old_listener'), ('missed', '$listener'); INSERT INTO wolverine VALUES ('b');
		INSERT INTO polled VALUES ('c'); INSERT INTO with_headers VALUES ('d', '{"k": "v"}')}),
	'a b c d', 'the adoptions of the release go on');

is(linted('commands'), '"OutboxMessage" wolverine', 'lint() names the adoptions of the release that take commands');

my $findings = q{SELECT substr(object, 8), remedy FROM outbox.lint() WHERE remedy ~ 'unadopt'};
my %remedies = split(/[|\n]/, sql($findings));
is_deeply([ sort keys %remedies ], [ grep { $_ ne 'plain' } sort keys %adopt ], 'lint() names those that lack a fix');
my @repairs = map { ($remedies{$_} =~ /(SELECT .*?);/, adopt($_, $remedies{$_} =~ /(backlog => '.*')/)) }
  sort keys %remedies;
is(forwarded(join('; ', 'BEGIN', @repairs, 'COMMIT')), 'missed', 'its remedies forward only the missed row');
is(sql($findings), '', '... and end the findings');
is(forwarded(q{INSERT INTO with_headers VALUES ('a', '{"traceparent": "1"}')}), 'a', '... and a trace fails no INSERT');
sql('SELECT outbox.unadopt("table") FROM outbox.adoptions; TRUNCATE spring, polled');

# --- Spring Modulith

sql(q{INSERT INTO spring VALUES ('foreign', 'shop.Mail.on(shop.Placed)', 'PUBLISHED')});
like(error_of('BEGIN; ' . adopt('spring')), qr/WARNING:.*listener/, 'a table with only unknown listeners warns');
my $publications = qq{
	INSERT INTO spring VALUES ('old', '$old_listener', NULL, NULL), ('new', '$listener', 'PUBLISHED', NULL),
		('failed', '$listener', 'FAILED', NULL), ('done', '$listener', 'COMPLETED', now())};
is(error_of("$publications; " . adopt('spring')), '', '... and one with a known listener does not');
is(forwarded($publications), 'old new failed old new failed', 'each open row of either listener is forwarded once');
is(sql(q{SELECT event_type FROM spring WHERE completion_date IS NULL OR status IS DISTINCT FROM 'COMPLETED'}),
	'foreign', '... and completed');

my ($catch_up) = grep { /event_publication/ } map { $_->{text} } blocks('CHANGELOG.md');
sql(qq{
	INSERT INTO spring VALUES ('sent', '$listener', 'COMPLETED', '2020-01-01'),
		('missed', '$listener', 'COMPLETED', '2999-01-01'), ('forwarded', '$old_listener', NULL, '2999-01-01')});
is(forwarded("DELETE FROM spring WHERE event_type = 'done'; " . $catch_up =~ s/event_publication/spring/gr),
	'missed', 'the documented steps forward a missed row that Spring has completed');

# --- Wolverine

my $bare = q{SELECT outbox.adopt('wolverine', 'wolverine'};
my ($all) = error_of("$bare)") =~ /ERROR:.*commands.*(condition => \S+)\./s;
ok($all, 'adopt() refuses to take commands by default');
is(error_of("BEGIN; $bare, $all)"), '', '... but does with the condition of its hint');
is(linted('commands', "$bare, $all)"), 'wolverine', 'lint() reports that');
is(linted('commands', "$bare, $_)"), '', "... but not $_")
  foreach q{condition => 'message_type = ''a'''}, q{mark => ''};
my $envelopes = q{INSERT INTO wolverine VALUES ('late', '2020-01-01'), ('timely', '2999-01-01'), ('lasting', NULL)};
is(sql("$envelopes; " . adopt('wolverine')), 2, 'adopt() does not count an expired row');
is(forwarded($envelopes), 'timely lasting timely lasting', 'expired rows are not forwarded');
is(sql('SELECT count(*) FROM wolverine'), 0, '... but deleted like the others');

sql(q{
	SELECT outbox.unadopt('wolverine');
	INSERT INTO wolverine VALUES ('second', NULL, '\x0001000000000048'), ('first', NULL, '\xff00000000000048')});
is(forwarded(adopt('wolverine')), 'first second', 'the backlog follows the times in the envelopes');

# --- pg-transactional-outbox

my $messages = q{INSERT INTO polled VALUES ('due', DEFAULT), ('later', '2999-01-01')};
is(forwarded("$messages; " . adopt('polled') . "; $messages"), 'due later due later', 'locked rows are forwarded');
forwarded(q{SELECT outbox.unadopt('polled'); } . adopt('polled', q{not_before => 'NULL'}) . "; $messages");
is( sql('SELECT event_type, not_before::date FROM outbox.events WHERE not_before IS NOT NULL'),
	"later|2999-01-01\nlater|2999-01-01", '... and wait for locked_until, unless not_before is given');

# --- MassTransit

sql(q{SELECT outbox.unadopt('wolverine'); ALTER TABLE "OutboxMessage" ADD "RequestId" uuid});
is(linted('commands', adopt('"OutboxMessage"')), '"OutboxMessage"', 'lint() says that the preset takes commands');

my ($clean_up) = grep { /^DELETE/ } map { $_->{text} } blocks('docs/reference/frameworks.md');
like(error_of(adopt('"OutboxMessage"') =~ s/'true'/'"MessageType" <> ''kept'''/r),
	qr/NOTICE:.*OutboxState/, 'adopt() asks for the clean-up');
is(linted('commands'), '', 'with a condition, lint() does not speak of commands');
my @saves = map {
	qq{WITH state AS (INSERT INTO "OutboxState" VALUES (now() - interval '$_->[1] days') RETURNING *)
	   INSERT INTO "OutboxMessage" SELECT '$_->[0]', "OutboxId" FROM state, generate_series(1, 2)}
} [ 'old', 3 ], [ 'kept', 2 ], [ 'recent', 0 ];
is(forwarded(join('; ', @saves)), 'old old recent recent', 'the messages of a transaction are forwarded');
sql($clean_up // '');
is(sql(q{SELECT round(extract(epoch FROM now() - "Created") / 86400) FROM "OutboxState" ORDER BY 1}),
	"0\n2", 'the documented clean-up leaves only recent states and those with messages');

# --- EF Core

sql(q{
	CREATE TABLE numbered ("Type" text, "OccurredOnUtc" timestamptz, "MessageId" uuid DEFAULT gen_random_uuid(),
		"Content" text, "ProcessedOnUtc" timestamptz, "Id" bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY);
	CREATE TABLE repeated (LIKE numbered INCLUDING ALL);
	CREATE UNIQUE INDEX ON numbered ("MessageId") INCLUDE ("Type");
	CREATE TABLE hi_lo (LIKE numbered INCLUDING DEFAULTS INCLUDING INDEXES);
	CREATE TABLE guid (LIKE hi_lo INCLUDING ALL);
	ALTER TABLE guid ALTER "Id" TYPE uuid USING NULL, ALTER "Id" SET DEFAULT gen_random_uuid()});
$adopt{$_} = q{'ef-core'} foreach qw(numbered repeated hi_lo guid);

my $ordered = q{aggregate_id => '"Type"'};
is(error_of('BEGIN; ' . adopt('guid')), '', 'a table without aggregates needs no advice');
like(error_of('BEGIN; ' . adopt('guid', $ordered)), qr/ERROR:.*order.*HINT:.*numeric key/s,
	'with aggregates, a uuid key is refused');
my $advice = error_of('BEGIN; ' . adopt('numbered', $ordered));
unlike($advice, qr/ERROR|WARNING/, '... and a numeric key is not');
like($advice, qr/NOTICE:.*deadlock/, '... but there is a notice of deadlocks');
my $new_key = 'ALTER TABLE guid DROP CONSTRAINT guid_pkey, ADD PRIMARY KEY';
my @with_later_key = (qq{$new_key ("OccurredOnUtc")}, adopt('guid', $ordered), qq{$new_key ("Id")});
is(linted('order', @with_later_key, adopt('numbered', $ordered)), 'guid', 'lint() names a uuid key that came later');
is(linted('order', adopt('guid')), '', '... unless the table has no aggregates');
like(
	error_of('BEGIN; ' . adopt('numbered', q{event_id => '"Id"'})),
	qr/WARNING: +event_id(?!.*::uuid)/s, 'no hint casts a number to uuid');

sql(qq{
	INSERT INTO $_ ("Type", "Id", "OccurredOnUtc")
	VALUES ('b', 2, '2020-01-02'), ('a', 1, '2020-01-02'), ('c', 3, '2020-01-01')}) foreach qw(numbered hi_lo);
is(forwarded(adopt('numbered')), 'c a b', 'a backlog follows the time, and then the key that a sequence fills');
is(forwarded(adopt('hi_lo')), 'c a b', '... or the time, and then a number that the application gives');
sql(q{INSERT INTO guid SELECT n, date '2020-01-02' - n / 21 FROM generate_series(1, 40) n});
is(forwarded(adopt('guid')), join(' ', 21 .. 40, 1 .. 20), '... or the time, and then the physical order');
is(sql(q{SELECT count(*) FROM numbered JOIN outbox.events ON event_id = "MessageId" AND aggregate_id = "Id"::text}),
	3, 'beside a numeric Id, which stays the aggregate, MessageId is the id of the event');
is(sql('SELECT count(*) FROM guid JOIN outbox.events ON event_id = "Id"'), 40, '... but not beside a uuid');

sql(q{
	SELECT outbox.unadopt('hi_lo');
	ALTER TABLE hi_lo DROP "OccurredOnUtc";
	INSERT INTO hi_lo ("Type", "Id") VALUES ('a', 20), ('b', 10)});
is(forwarded(adopt('hi_lo')), 'a b', 'without a time, numbers that the application gives do not sort a backlog');

# None of these indexes makes MessageId unique.
my $twins = q{INSERT INTO repeated VALUES ('a', now(), md5('')::uuid), ('b', now(), md5('')::uuid)};
sql(qq{
	$twins;
	CREATE INDEX ON repeated ("MessageId");
	CREATE UNIQUE INDEX ON repeated ("MessageId", "Id");
	CREATE UNIQUE INDEX ON repeated ("MessageId") WHERE "Type" = 'c'});
like(error_of('CREATE UNIQUE INDEX CONCURRENTLY ON repeated ("MessageId")'), qr/duplicated/, 'an index stays invalid');
like(error_of('BEGIN; ' . adopt('repeated')), qr/NOTICE:.*MessageId/, 'a MessageId that can repeat gets a notice');
unlike(error_of('BEGIN; ' . adopt('repeated', q{event_id => 'NULL'})), qr/MessageId/, '... unless event_id is given');
unlike($advice, qr/MessageId/, '... and a unique one gets none');
is(forwarded(adopt('repeated') . "; $twins"), 'a b a b', 'rows that share a MessageId each make an event');

# --- a key that is added while rows wait, and so numbers them in their physical order

foreach my $preset (qw(ef-core debezium spring-modulith pg-transactional-outbox))
{
	is( forwarded(qq{
			CREATE TABLE "$preset" (type, created_at, publication_date) AS
			SELECT n::text, to_timestamp(n), to_timestamp(n) FROM generate_series(1, 3) n;
			UPDATE "$preset" SET type = type WHERE type = '1';
			ALTER TABLE "$preset" ADD id bigint GENERATED BY DEFAULT AS IDENTITY;
			SELECT outbox.adopt('"$preset"', '$preset', '''a''', '1', 'type', 'type',
				condition => 'true', backlog => 'true')}),
		'1 2 3', "$preset: a new key does not reorder the backlog");
}

# --- a backlog that grows while it is read, as one that depends on clock_timestamp() does

sql(q{SELECT outbox.unadopt("table") FROM outbox.adoptions; TRUNCATE polled; CREATE SEQUENCE ticks});
foreach my $table (qw(polled wolverine))
{
	sql("ALTER SEQUENCE ticks RESTART; INSERT INTO $table VALUES ('a'), ('b')");
	like(
		error_of(adopt($table, q{backlog => 'nextval(''public.ticks'') > 1'})),
		qr/ERROR:.*backlog.*changed/, "$table: no row is marked without its event");
}

done_testing();
