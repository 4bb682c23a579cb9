# Whatever a table of the extension holds, its readers work or raise an error. Each column of each
# table gets the extreme values of its type, and the sanitizers watch the library read them.

use strict;
use warnings;

use OutboxCalls;
use OutboxSanitized;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $archive = PostgreSQL::Test::Utils::tempdir('archive');
my $nats = OutboxNats->start;
my $node = sanitized_cluster('main', nats => $nats, extra => <<"CONF");
outbox.archive_directory = '$archive'
outbox.max_attempts = 1
outbox.poison_policy = skip
outbox.max_payload = 2MB
log_statement = none
log_min_error_statement = panic
temp_file_limit = 1MB
autovacuum = off
jit = off
CONF

# One long text is stored compressed, and the other out of line.
my $LONG = q{repeat(chr(8364), 30000)};
my $NOISE = q{(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 300) n)};

# For each type: an ordinary value, the lowest, the highest, and odd ones.
my %VALUES = (
	smallint => [ 1, -32768, 32767, 0, 1024 ],
	integer => [ 1, -2147483648, 2147483647, 0 ],
	bigint => [ 1, q{'-9223372036854775808'}, 9223372036854775807, 0, -1 ],
	oid => [ 1, 0, 4294967295 ],
	regclass => [ 1, 0, 4294967295, q{'pg_class'} ],
	boolean => [ 'false', 'false', 'true' ],
	'"char"' => [ q{'r'}, q{''}, -1 ],
	uuid => [ 'gen_random_uuid()', q{repeat('0', 32)}, q{repeat('f', 32)} ],
	'timestamp with time zone' => [ 'now()', q{'-infinity'}, q{'infinity'}, q{'4714-11-24 00:00+00 BC'}, q{'294276-12-31 23:59+00'} ],
	interval => [ q{'1 s'}, q{'-178000000 years'}, q{'178000000 years'}, q{'0'} ],
	int8range => [ q{'[1,2)'}, q{'empty'}, q{'(,)'}, q{'[-9223372036854775808,9223372036854775807)'} ],
	text => [ q{'x'}, q{''}, $LONG, $NOISE, q(E'{"%s%n\r\n') ],
	name => [ q{'x'}, q{''}, $LONG ],
	bytea => [ q{'x'}, q{''}, $NOISE, q{'\xff00'} ],
	jsonb => [ q{'{}'}, q{'null'}, "jsonb_build_object($NOISE, $LONG)", q{'[[1e1000]]'} ],
	'outbox.message' => [ undef, q{jsonb_populate_record(NULL::outbox.message, '{}')}, "jsonb_populate_record(NULL::outbox.message, jsonb_build_object('subject', $LONG))" ]);

sub values_of
{
	my ($type) = @_;
	my ($element) = $type =~ /(.*)\[\]/;
	my @values = $VALUES{ $element // $type } ? @{ $VALUES{ $element // $type } } : die "the sweep has no values of type $type";

	@values = (q{'{}'}, q{'{}'}, "ARRAY[[($values[1])::$element, NULL], [($values[2])::$element, NULL]]", q{'[-5:-5]={NULL}'}) if $element;
	return map { defined $_ ? "($_)::$type" : undef } @values;
}

sub run { return $node->safe_psql($_[1] // 'postgres', "SET client_min_messages = error; $_[0]") }

# Runs statements of which any may fail. Returns what they print, and dies if the session is lost.
sub attempt
{
	my ($db, @statements) = @_;
	my ($code, $out) = $node->psql($db, join(";\n", q{SET statement_timeout = '2 s'}, "\\set ON_ERROR_ROLLBACK on\nSELECT", @statements), on_error_stop => 0, timeout => 300);

	return $code == 0 ? $out : die join("\n", 'the session is lost', crash_lines($node));
}

# ------------------------------------------------------- a row in every table

create_subjects($node);
run(<<'SQL');
CREATE TABLE handled (id text);
CREATE OR REPLACE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS $$ INSERT INTO public.handled SELECT m.aggregate_id WHERE 1 / (m.aggregate_id <> 'bad')::integer = 1 $$;
SELECT outbox.unsubscribe('ORDERS', 'billing'), outbox.subscribe('ORDERS', 'billing', 'handle', max_attempts => 1);
-- The definitions go back into the tables, where a database of an earlier release has them.
SELECT format('INSERT INTO outbox.%s_settings OVERRIDING SYSTEM VALUE SELECT * FROM jsonb_populate_record(NULL::outbox.%1$s_settings, %L)',
		kind, definition || jsonb_build_object('id', id, 'target', target)),
	regexp_replace(replace(pg_get_triggerdef(carrier), 'CREATE', 'CREATE OR REPLACE'), ', ''{.*', ')') FROM outbox.rules \gexec
SQL
my $settled = q{SELECT NOT EXISTS (SELECT FROM outbox.replay_job WHERE state IN ('queued', 'running')) AND outbox.flush()};
wait_for_query($node, 'postgres', $settled) or die;
wait_for_query($node, 'postgres', q{SELECT count(*) > 0 FROM outbox.purge('0')}) or die;
run(<<'SQL');
SELECT outbox.enqueue('order', id, 'placed', '{}', '{"a": "b"}') FROM unnest('{1, bad}'::text[]) id;
SELECT outbox.enqueue_text('order', 'large', 'placed', repeat('x', 1500000));
SQL
wait_for_query($node, 'postgres', "$settled AND EXISTS (SELECT FROM outbox.parked_message) AND EXISTS (SELECT FROM outbox.delivery)") or die;
run(q{DELETE FROM outbox.replay_job; SELECT outbox.replay(from_position => 2, target_stream => 'AGAIN', target_prefix => 'again')});
wait_for_query($node, 'postgres', q{SELECT state = 'done' FROM outbox.replay_job}) or die;
run(q{SELECT outbox.verify(); DELETE FROM outbox.replay_job WHERE source = 'verify'; SELECT outbox.disarm()});
# bridge() refuses a database with a queue.
run(q{INSERT INTO outbox.bridge_source (conninfo, keep) VALUES ('host=/nonexistent', '0')});

# The parents stand for their children. An address is left out, because a worker would connect to it.
my (%columns, @tables);
foreach my $line (split(/\n/, run(<<'SQL')))
SELECT c.relname, quote_ident(a.attname), a.atttypid::regtype, a.attnotnull,
	EXISTS (SELECT FROM pg_index i WHERE i.indisunique AND a.attnum = ANY (i.indkey)
		AND (i.indrelid = c.oid OR i.indrelid IN (SELECT inhrelid FROM pg_inherits WHERE inhparent = c.oid)))
FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
WHERE c.relnamespace = 'outbox'::regnamespace AND c.relkind = 'r' AND c.oid NOT IN (SELECT inhrelid FROM pg_inherits) AND a.attname !~ 'url|conninfo'
ORDER BY 1, a.attnum
SQL
{
	my ($table, $name, $type, $required, $is_key) = split(/\|/, $line);
	my ($ordinary, @extremes) = values_of($type);

	push @{ $columns{$table} }, { name => $name, type => $type, ordinary => $ordinary, is_key => $is_key eq 't', extremes => [ @extremes, $required eq 't' ? () : 'NULL' ] };
}
@tables = sort keys %columns;

my @preparations;
foreach my $table (@tables)
{
	my @names = map { $_->{name} } @{ $columns{$table} };
	my @values = map { $_->{ordinary} // 'NULL' } @{ $columns{$table} };

	local $" = ', ';
	push @preparations, "INSERT INTO outbox.$table (@names) OVERRIDING SYSTEM VALUE SELECT @values WHERE NOT EXISTS (TABLE outbox.$table)",
	  map { "ALTER TABLE outbox.$table ALTER $_->{name} SET GENERATED BY DEFAULT" } grep { $_->{name} eq 'id' } @{ $columns{$table} };
}
attempt('postgres', @preparations);
is(run(join(' UNION ALL ', map { "SELECT '$_' WHERE NOT EXISTS (TABLE outbox.$_)" } @tables)), '', 'every table has a row');

# Sets a column in all rows, or a key in one. The table's constraints may refuse it.
sub change
{
	my ($table, $column, $value) = @_;
	my $one = " WHERE (tableoid, ctid) = (SELECT tableoid, ctid FROM outbox.$table LIMIT 1)";

	return "UPDATE outbox.$table SET $column->{name} = $value" . ($column->{is_key} ? $one : '');
}

sub copy_database
{
	run("CREATE DATABASE $_[0] TEMPLATE postgres", 'template1');
	return;
}

# ------------------------------------------- each value, read by functions and views

# These are the calls that read a table. Most that are written in SQL are left to the rounds below.
my %in_c = map { $_ => 1 } split(/\n/, run(q{SELECT proname FROM pg_proc WHERE probin ~ 'outbox' AND prosrc <> 'outbox_for_caller'}));
my @calls = all_calls($node);
my @readers = (
	(map { $_->{usual} } grep { $in_c{ $_->{name} } && $_->{name} !~ /^(?:run_cleaner|verify_in_worker|flush|reset_begin)$/ || $_->{name} eq 'events' } @calls),
	'SELECT outbox.stream_of(position) FROM outbox.log', 'SELECT outbox.replay(from_position => 2, dry_run => true)',
	'ALTER TABLE orders ALTER note SET DEFAULT 1; INSERT INTO orders VALUES (1); UPDATE orders SET id = 2; DELETE FROM orders');

$node->append_conf('postgresql.conf', 'outbox.workers = 0');
$node->reload;
copy_database('by_value');
run(<<'SQL', 'by_value');
UPDATE outbox.subscription SET paused = true;
SELECT outbox.arm();
SELECT outbox.enqueue('order', '1', 'placed', '{}', '{"a": "b"}');
DELETE FROM outbox.watermark WHERE position > 1;
CREATE FUNCTION scanned() RETURNS text LANGUAGE sql RETURN (SELECT string_agg(DISTINCT regexp_replace(c.relname, '_\d$', ''), ' ')
	FROM pg_class c WHERE c.relnamespace = 'outbox'::regnamespace AND c.relkind = 'r' AND pg_stat_get_xact_numscans(c.oid) +
		coalesce((SELECT sum(pg_stat_get_xact_numscans(indexrelid)) FROM pg_index WHERE indrelid = c.oid), 0) > 0);
-- Rows that are older than such a constraint may violate it.
SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM pg_constraint
WHERE connamespace = 'outbox'::regnamespace AND NOT convalidated AND conislocal \gexec
SQL

my %readers_of;
my @scans = attempt('by_value', map { ('SELECT pg_stat_force_next_flush()', 'BEGIN', $_, q{SELECT 'scans:', scanned()}, 'SELECT outbox.release()', 'ROLLBACK') } @readers) =~ /^scans:\|(.*)/mg;
foreach my $i (0 .. $#readers)
{
	push @{ $readers_of{$_} }, $readers[$i] foreach split(' ', $scans[$i]);
}
is_deeply([ grep { !$readers_of{$_} } qw(log ledger delivery routing archives capture_settings guard_settings identity) ], [], 'the readers of the tables are found');

foreach my $table (grep { $readers_of{$_} } @tables)
{
	my @statements;

	foreach my $column (@{ $columns{$table} })
	{
		push @statements, 'BEGIN', change($table, $column, $_), "\\if :ERROR\n\\else\nSELECT 'stored'", @{ $readers_of{$table} }, "\\endif\nROLLBACK", 'SELECT outbox.release()'
		  foreach @{ $column->{extremes} };
	}
	like(attempt('by_value', @statements), qr/^stored$/m, "sessions read extreme values of $table");
}
run('DROP DATABASE by_value');

# ------------------------------------------------------- rounds with all workers

$node->append_conf('postgresql.conf', 'outbox.workers = 1');
$node->reload;

# Changes a copy of the database, and gives each kind of worker something to do there. Returns those that got it done.
sub round
{
	my ($name, @changes) = @_;
	my $done = <<"SQL";
SELECT concat_ws(' ', (SELECT 'relay' FROM outbox.log WHERE aggregate_id = '$name' AND outbox.settled_at(position) IS NOT NULL),
	(SELECT 'replay' FROM outbox.replay_job HAVING bool_and(state = 'done')), (SELECT 'consumer' FROM handled WHERE id = '$name' LIMIT 1))
SQL
	my $workers;

	copy_database($name);
	# A bridge without a source keeps the relays from sending.
	run('SELECT outbox.unbridge()', $name) if $name !~ /^gates/;
	attempt($name, 'BEGIN', 'SELECT outbox.arm()', "SELECT outbox.enqueue('order', '$name', 'placed', '{}')", q{UPDATE outbox.replay_job SET state = 'queued', position_reached = 0},
		q{UPDATE outbox.delivery SET state = 'r'}, 'UPDATE outbox.parked_message SET retry = true', @changes, 'COMMIT');
	# Some rows rightly keep a worker from its job, so only the round without changes insists.
	within(@changes ? 1 : slack(30), sub { ($workers = (psql_if_up($node, $name, $done))[1] // '') eq 'relay replay consumer' });
	$workers .= join('', attempt($name, @changes ? () : 'RESET statement_timeout', (map { $_->{usual} } grep { $_->{reads} && $_->{is_exposed} } @calls), 'SELECT outbox.health()',
		q{SELECT ' verify' FROM outbox.verify(repair => true) HAVING count(*) >= 0}, q{SELECT ' cleaner' FROM outbox.purge('0') HAVING count(*) >= 0}) =~ /^( verify| cleaner)$/mg);
	run("DROP DATABASE $name");
	note "$name: $workers";
	return $workers;
}

is(round('unchanged'), 'relay replay consumer verify cleaner', 'in a round, every kind of worker has work');

# Gives the columns of one kind, in these tables, the extreme value of that number.
sub changes
{
	my ($kind, $number, @chosen) = @_;
	my @changes;

	foreach my $table (@chosen)
	{
		push @changes, map { change($table, $_, $_->{extremes}[$number]) }
		  grep { $kind eq ($_->{is_key} ? 'key' : $_->{type} =~ /^(?:text|name)$/ ? 'text' : 'other') } @{ $columns{$table} };
	}
	return @changes;
}

# One value can keep the workers from reading the others, so the values are spread over the rounds. That is most
# true of these few tables, and any change of outbox.identity would only disarm the database.
my $is_gate = qr/^(?:bridge_source|identity|log|pauses|routing|watermark)$/;
my @gates = grep { /$is_gate/ && $_ ne 'identity' } @tables;
my @others = grep { !/$is_gate/ } @tables;
my @thirds = map { [] } 1 .. 3;
push @{ $thirds[ $_ % 3 ] }, $others[$_] foreach 0 .. $#others;

foreach my $end (0, 1)
{
	round("gates_${_}_$end", changes($_, $end, @gates)) foreach qw(key text other);
	round("${_}_$end", changes($_, $end, @others)) foreach qw(key text);
	round("third_${_}_$end", changes('other', $end, @{ $thirds[$_] })) foreach 0 .. 2;
}
round('nulls', grep { /= NULL$/ } map { changes($_, -1, @others, 'log') } qw(text other));

# ------------------------------------------------------------- out of memory

# Many events need no large allocation. The text of this payload does: each character takes six bytes.
restart_sanitized($node, 'max_allocation_size_mb=1');
my $enqueue = q{SELECT count(outbox.enqueue('order', (n % 2)::text, 'placed', '{}')) FROM generate_series};
my $large = q{SELECT outbox.enqueue('order', '1', 'placed', to_jsonb(repeat(chr(1), 300000)))};
my (undef, $out, $errors) = $node->psql('postgres', <<"SQL", on_error_stop => 0);
\\set ON_ERROR_ROLLBACK on
\\set VERBOSITY sqlstate
SET temp_file_limit = -1;
BEGIN; $enqueue(1, 32768) n; $large; $large; $enqueue(1, 1) n; ROLLBACK;
$enqueue(1, 1) n;
SQL
is(join(' ', $out =~ /(\d+)/g, $errors =~ /ERROR: +(\w+)/g), '32768 1 1 53200 53200', 'enqueue() fails while memory is short, and works afterwards');

check_no_crash($node, allow => qr/failed to allocate/);
done_testing();
