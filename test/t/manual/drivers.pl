# The examples for frameworks and drivers, and the recipes of docs/drivers.md, work for
# a role with grant_producer() alone, through PgBouncer in transaction mode, in both editions.
# So does the advice of docs/capture.md on what frameworks do to a captured row.

use strict;
use warnings;

use File::Copy qw(copy);
use JSON::PP;
use OutboxDocs;
use OutboxExamples;
use OutboxNode;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

# These are the places of Debian's packages, which scripts/test installs.
my ($python, $jdbc, $gopath) = qw(/usr/bin/python3 /usr/share/java/postgresql.jar /usr/share/gocode);
my @missing = grep { !-e } $jdbc, '/usr/bin/go', (map { "$gopath/src/github.com/$_" } qw(lib/pq jackc/pgx/v4)),
  map { "/usr/lib/python3/dist-packages/$_" } qw(asyncpg psycopg psycopg2 sqlalchemy django);
plan skip_all => "no @missing" if @missing;
needs_npm();

my ($node) = start_shop();
my ($examples, $drivers) = map { checkout() . $_ } qw(/examples /test/apps/drivers);
my $drizzle = npm_folder('examples/drizzle');
my $go = PostgreSQL::Test::Utils::tempdir('go');
my $classes = PostgreSQL::Test::Utils::tempdir('java');
my @java = qw(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData);
my @compiled = (@java, '-cp', "$jdbc:$classes");

copy("$drivers/with_drizzle.mjs", $drizzle) or die "copy: $!";
append_to_file("$go/pgx.go",
	slurp_file("$examples/go/producer.go") =~ s{lib/pq"}{jackc/pgx/v4/stdlib"}r =~ s/Open\("postgres"/Open("pgx"/r);
foreach my $program ([ producer => "$examples/go/producer.go" ], [ pgx => "$go/pgx.go" ],
	[ with_go => "$drivers/with_go.go" ])
{
	system_or_bail('env', 'GO111MODULE=off', "GOPATH=$gopath", "GOCACHE=$go/cache", '/usr/bin/go', 'build', '-o',
		"$go/$program->[0]", $program->[1]);
}
# Java takes seconds to compile a file each time that it runs it. The runtime has the compiler, but not its command.
system_or_bail(@java, qw(-m jdk.compiler/com.sun.tools.javac.Main -proc:none -d), $classes, '-cp', $jdbc, "$examples/jdbc/Producer.java", "$drivers/WithJdbc.java");

# ------------------------------------------------------------------- examples

my %producer = (
	django => [ $python, "$examples/django/plain_producer.py" ],
	drizzle => [ 'node', "$drizzle/producer.mjs" ],
	go => ["$go/producer"],
	jdbc => [ @compiled, 'Producer' ],
	sqlalchemy => [ $python, "$examples/sqlalchemy/plain_producer.py" ],
);
my $id = 0;

sub check_examples
{
	foreach my $name (sort keys %producer)
	{
		check_producer($name, ++$id, sub { return @{ $producer{$name} }, @_ }, traced => 1);
	}
	return;
}

in_both_editions(\&check_examples);
my ($ran, undef, $complaint) = run_example('shop', @java, '-cp', $jdbc, "$examples/jdbc/Producer.java", ++$id, '9.50');
ok($ran, 'jdbc: Java also runs the source file, as the example says') or diag($complaint);

# -------------------------------------------------------------------- recipes

sub arrived
{
	my ($aggregate) = @_;

	return join(', ', map { "$_->{headers}{'ce-type'} " . decode_json($_->{payload})->{n} } messages_of('driver', $aggregate));
}

# Runs a program of test/apps/drivers, which must publish so many events in order. Returns its output.
sub check_recipes
{
	my ($name, $count, @command) = @_;
	my ($ok, $out, $err) = run_example('shop', @command);

	ok($ok, "$name: the recipes run") or diag("$out$err");
	is(arrived($name), join(', ', map { "kept $_" } 1 .. $count), "$name: all events arrive, except that of the rolled-back savepoint");
	return $out;
}

sub check_drivers
{
	my ($edition) = @_;
	local $ENV{EDITION} = $edition->{name};

	check_recipes($_->[0], $_->[1], 'env', "PYTHONPATH=$examples/$_->[0]", $python, "$drivers/with_$_->[0].py")
	  foreach [ sqlalchemy => 7 ], [ django => 4 ];
	is(arrived($_), 'kept 7', "sqlalchemy: the id $_ needs no cast")
	  foreach 7, 2**40, '00000000-0000-0000-0000-000000000007';
	check_recipes('drizzle', 5, 'node', "$drizzle/with_drizzle.mjs");
	is((messages_of('driver', 9))[0]{payload}, '[1]', 'drizzle: an array arrives as JSON');
	is(check_recipes('jdbc', 3, @compiled, 'WithJdbc'), <<~'STATES', 'jdbc: only varchar needs a cast');
	string without a cast: 42883
	string with a cast: 00000
	rolled back: 00000
	Types.OTHER: 00000
	int: 00000
	uuid: 00000
	stringtype=unspecified: 00000
	STATES
	is(arrived($_), 'kept 1', "jdbc: the id $_ needs no cast")
	  foreach 8, '00000000-0000-0000-0000-000000000008';
	is(check_recipes('go', 1, "$go/with_go"), <<~'VALUES', 'go: a payload and a duration must be strings');
	[]uint8 is accepted: false
	string is accepted: true
	time.Duration 20ms: 231 days 11:33:20
	string 20ms: 00:00:00.02
	string 1h30m0.5s: 01:30:00.5
	VALUES
	return;
}

in_both_editions(\&check_drivers);

# These drivers bind a parameter by the type that the server names, so they don't turn a number into a text.
# Each runs only once, because the names of its prepared statements stay in PgBouncer's session.
sub check_other_drivers
{
	my ($recipe) = grep { /Session\(engine\)/ } map { $_->{text} } blocks('docs/drivers.md');
	my ($ok, $out, $err) = run_example('shop', "$go/pgx", 44, '9.50');

	ok($ok, 'the example for Go runs with pgx') or diag("$out$err");
	check_recipes('asyncpg', 2, 'env', "PYTHONPATH=$examples/sqlalchemy", $python, "$drivers/with_asyncpg.py", $recipe);
	is(scalar(() = messages_of('order', $_)), 1, "order $_ has its event") foreach 42 .. 44;
	is(check_recipes('psycopg', 2, $python, "$drivers/with_psycopg.py"), "1234567890123456.8 1234567890123456.78\n",
		'Python rounds a long fraction, unless the query selects it as text');
	return;
}

in_both_editions(\&check_other_drivers);

# -------------------------------------------------------------- captured rows

my $TABLE = q{
	CREATE SCHEMA app;
	CREATE TABLE orders (id bigint PRIMARY KEY, status text, updated_at timestamptz, deleted_at timestamptz);
	CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql
		AS 'BEGIN NEW.updated_at := clock_timestamp(); RETURN NEW; END';
	CREATE TRIGGER touch BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION touch()};

# Returns the events of order 7 if a handler runs its statement once for each of them, but at most five times.
sub events_with_handler
{
	my ($edition, $columns, $statement) = @_;

	return $edition->{node}->safe_psql($edition->{db}, qq{
		BEGIN;
		SET LOCAL search_path = app;
		$TABLE;
		DO \$\$ BEGIN
			PERFORM outbox.capture('orders', 'row', columns => $columns);
			INSERT INTO orders VALUES (7, 'new');
			FOR handled IN 0 .. 4 LOOP
				EXIT WHEN handled = (SELECT count(*) FROM outbox.history('row', '7'));
				$statement
			END LOOP;
		END \$\$;
		SELECT string_agg(substr(event_type, 5), ' ' ORDER BY position) FROM outbox.history('row', '7');
		ROLLBACK});
}

sub check_captured_rows
{
	my ($edition) = @_;
	my ($careful) = grep { /^UPDATE/ } map { $_->{text} } blocks('docs/capture.md');
	my $careless = $careful =~ s/ AND .*/;/r;
	my $soft_delete = 'UPDATE orders SET deleted_at = now() WHERE deleted_at IS NULL;';

	is(events_with_handler($edition, 'NULL', $careless), 'created' . ' updated' x 5, 'a handler can loop');
	is(events_with_handler($edition, 'NULL', $careful), 'created updated', "but not with the manual's UPDATE");
	is(events_with_handler($edition, q{'{id,status}'}, $careless), 'created updated', 'nor without updated_at');
	is(events_with_handler($edition, q{'{id,status}'}, $soft_delete), 'created', 'a soft delete makes no event');
	is(events_with_handler($edition, q{'{id,deleted_at}'}, $soft_delete), 'created updated', 'unless it is listed');

	$edition->{node}->safe_psql($edition->{db}, q{CREATE TABLE large (id bigint PRIMARY KEY);
		SELECT outbox.capture('large'); INSERT INTO large VALUES (9007199254740992), (9007199254740993)});
	my @payloads = map { $_->{payload} } map { messages_of('large', $_) } qw(9007199254740992 9007199254740993);
	my $print_ids = 'console.log(process.argv.slice(1).map(text => JSON.parse(text).id).join())';
	is((run_example('shop', 'node', '-e', $print_ids, @payloads))[1], "9007199254740992,9007199254740992\n",
		'two rows have their own aggregate ids, but JavaScript reads one id from their payloads');
	return;
}

in_both_editions(\&check_captured_rows);

# ------------------------------------------------------------- trace contexts

# Returns the trace context of an event that the pool's next client enqueues without one.
sub inherited_trace
{
	through_pool("SELECT outbox.enqueue('stranger', '" . ++$id . "', 'seen', '{}')");

	my ($message) = messages_of('stranger', $id);

	return join(' ', map { $message->{headers}{$_} // 'none' } qw(traceparent tracestate));
}

my @traced;
foreach my $page (pages())
{
	push @traced, map { +{ %$_, page => $page } } grep { $_->{language} eq 'sql' && $_->{text} =~ /outbox\.trace(?:parent|state)/ } blocks($page);
}
cmp_ok(scalar(@traced), '>=', 2, 'the manual shows how to set a trace context');

sub check_traces
{
	my ($edition) = @_;

	foreach my $block (@traced)
	{
		my ($event_id) = through_pool($block->{text}) =~ /^([0-9a-f-]{36})$/m;

		is(inherited_trace(), 'none none',
			"$block->{page}, line $block->{line}: the trace context does not reach another client");
		my ($message) = grep { $_->{msg_id} eq $event_id } $edition->{nats}->dump('OUTBOX');
		like($message->{headers}{traceparent}, qr/^00-/, 'but it reaches the event');
	}

	my $trace = '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01';
	through_pool("SET outbox.traceparent = '$trace'");
	is(inherited_trace(), "$trace none", 'a plain SET does reach another client, as the manual warns');
	return;
}

in_both_editions(\&check_traces);

check_no_crash($node);
done_testing();
