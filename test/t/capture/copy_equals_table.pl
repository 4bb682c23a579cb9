# Drawn applications write a captured table, and its twin in a database without the extension.
# No write fails that the twin takes, and no event has a secret. There are two oracles: the copy that a consumer builds
# from the events equals the table where the manual promises that, and OutboxAudit accounts for each single event.
#
# CAPTURE_SEED is the first seed, and CAPTURE_CASES the number of seeds. A failure prints its history.

use strict;
use warnings;

use OutboxApplication qw(one_of chance);
use OutboxAudit;
use OutboxSql;
use OutboxTest;
use OutboxWriters;
use Test::More;
use Time::HiRes qw(sleep);

my $FIRST = $ENV{CAPTURE_SEED} // 1;
my $CASES = $ENV{CAPTURE_CASES} // usual_or_full(20, 50);
my $INSERT = "INSERT INTO t ($OutboxApplication::COLUMNS) VALUES ";
my $ROLES = <<'SQL';
CREATE ROLE owner IN ROLE pg_read_server_files; CREATE ROLE writer IN ROLE pg_read_server_files;
GRANT CREATE ON DATABASE postgres TO owner; SELECT outbox.grant_producer('owner');
SQL

my $node = new_cluster('main', initdb => [ '--encoding=UTF8', '--locale=C' ],
	extra => "outbox.workers = 0\noutbox.allow_reset = on\nautovacuum = off\njit = off\nlog_statement = none");
use_node($node);
sql("$ROLES CREATE DATABASE twin OWNER owner");
my $version = sql(q{SELECT current_setting('server_version_num')::int / 10000});

my ($app, $audit, %count);

# --------------------------------------------------------------- the oracles

sub filter { return $app->{filter} // 'true' }

# The queries for the consumer's copy and for the table. The name of a partition has the digits of its zones.
sub copy_and_table
{
	my $either = q{coalesce(nullif(payload -> 'new', 'null'), payload -> 'old')};
	my $row = $app->{payload} eq 'old_values' ? $either : 'payload';
	my $identity = $app->{lines} && $app->{payload} ne 'sum' ? "aggregate_id, $row -> 'id'" : 'aggregate_id';
	$identity .= ", $row -> 'tag'" if $app->{by_code};
	my $newest = "SELECT aggregate_id, r FROM (SELECT DISTINCT ON ($identity) *, $row AS r FROM e"
	  . " WHERE aggregate_id <> '*' ORDER BY $identity, position DESC) l";
	my %shown = (shape => q{CASE shape WHEN 'point' THEN '{"type": "Point"}' ELSE to_jsonb(shape::text) END});
	my $pairs = join(', ', map { "'$_', " . ($shown{$_} // $_) } @{ $app->{columns} });

	return ("$newest WHERE r <> '0'", 'SELECT basket::text, to_jsonb(sum(n)) FROM t GROUP BY 1')
	  if $app->{payload} eq 'sum';
	return (<<"SQL", "SELECT concat_ws(':', $app->{key}), jsonb_build_object($pairs) FROM t WHERE " . filter());
$newest WHERE event_type <> 't.deleted' AND NOT EXISTS (
    SELECT FROM e WHERE e.event_type = 't.truncated' AND e.position > l.position
                    AND (e.payload ->> 'table' = 't' OR e.payload ->> 'table' ~ (r ->> 'zone')))
SQL
}

sub compare_copy
{
	my ($copy, $table) = copy_and_table();
	my $removes = $app->{keeps_old_ids} ? 'false' : 'true';
	my $difference = must('postgres', 'judge', <<"SQL");
WITH e AS (SELECT position, aggregate_id, event_type, payload FROM outbox.events
           WHERE aggregate_type = 't' AND event_type LIKE 't.%'),
     copy AS ($copy), stored AS ($table)
SELECT 'only in the copy', * FROM (TABLE copy EXCEPT ALL TABLE stored) d WHERE $removes
UNION ALL SELECT 'only in the table', * FROM (TABLE stored EXCEPT ALL TABLE copy) d
SQL

	die "the copy differs:\n$difference\n" if $difference ne '';
	$count{'comparisons of copies'}++;
	return;
}

sub judge_events
{
	my ($changes, $corrections) = $audit->judge;

	$count{changes} += $changes;
	$count{corrections} += $corrections;
	die "an event has a secret\n" if @{ $app->{secrets} } && must('postgres', 'judge',
		q{SELECT count(*) FROM outbox.events WHERE concat(payload, payload_text, headers) ~ 'secret|password'});
	return;
}

# Returns the error of a call that changes the captures.
sub define
{
	my ($call) = @_;
	my $error = error_in('postgres', 'owner', $call);

	$audit->read_captures;
	return $error;
}

sub events_of_one_insert
{
	my $events = q{SELECT count(*) FROM outbox.events WHERE event_type LIKE 't.%'};
	my $before = must('postgres', 'judge', $events);

	write_both('a', 'INSERT INTO t (id, zone, basket, n) VALUES (' . fresh_id() . ', 0, 0, 1)');
	return must('postgres', 'judge', $events) - $before;
}

# -------------------------------------------------------------------- scenes

# No trigger reacts to these rows, so the outcome does not depend on where the second writer waits.
sub two_writers
{
	my @writes = map { one_of($INSERT . $app->row(fresh_id()), 'UPDATE t SET n = n + 1 WHERE id > 100') } 1, 2;
	my $surplus = q{SELECT count(*) - (SELECT count(*) FROM outbox.events WHERE jsonb_typeof(payload) = 'number')
	                FROM audit};
	my $before = $app->{audits} && must('postgres', 'judge', $surplus);

	compare_errors(map { race($_, @writes) } qw(twin postgres));
	die "a projection has not written once for each event\n"
	  if $app->{audits} && must('postgres', 'judge', $surplus) != $before;
	return;
}

# A write that makes no event leaves its aggregates to other writers. A trial tells whether it makes one.
# The alarms are volatile projections that query a table, so they may keep the aggregates of their own type.
sub write_without_event
{
	my $write = 'UPDATE t SET ' . one_of('n = n', 'n = n + 1', 'editor = NULL') . ' WHERE id > 100';
	my $events = 'SELECT count(*) FROM outbox.events';

	return if !write_both('a', $INSERT . $app->row(fresh_id()));
	must('twin', 'c', "BEGIN; $write; ROLLBACK");
	my ($before, $after) = split(/\n/, must('postgres', 'c', "BEGIN; $events; $write; $events; ROLLBACK"));

	return if $after != $before;
	my $kept = must('postgres', 'judge',
		q{SELECT ARRAY(SELECT aggregate_type FROM outbox.captures WHERE projection ~ 'alarm')});

	in_both('c', "BEGIN; $write");
	die "a write without an event keeps a lock\n" if error_in('postgres', 'd', <<"SQL");
BEGIN; SET LOCAL lock_timeout = '1s';
SELECT outbox.enqueue(a.type, a.key, 'probe', '{}')
FROM t, LATERAL (VALUES ('t', concat_ws(':', $app->{key})), ('deal', id::text)) a (type, key)
WHERE id > 100 AND a.type <> ALL ('$kept'); ROLLBACK
SQL
	$count{'writes without an event'}++;
	return in_both('c', 'COMMIT');
}

# A projection that could read the writer's temporary table is not called.
sub write_beside_a_shadow
{
	my $write = 'BEGIN; SET LOCAL ROLE writer; CREATE TEMP TABLE staging (); '
	  . one_of($INSERT . $app->row(fresh_id()), 'UPDATE t SET n = n + 1 WHERE id > 100', 'DELETE FROM t');
	my $calls = q{SELECT last_value + is_called::int FROM alarm_calls};
	my $before = must('postgres', 'judge', $calls);
	my ($of_twin, $error) = map { error_in($_, 'c', $write) } qw(twin postgres);

	in_both('c', 'ROLLBACK');
	die "a projection was called beside a temporary table\n" if must('postgres', 'judge', $calls) != $before;
	return compare_errors($of_twin, $error) if !$app->refuses_shadows || $error !~ /temporary/;
	return;
}

# A refusal must leave things as they were. Returns whether the table has a capture.
sub capture
{
	my $call = $app->capture(@{ $app->{tables} });

	if (chance(0.7)) { define($call) }
	else
	{
		my $level = one_of('READ COMMITTED', 'REPEATABLE READ');

		race('postgres', "SET LOCAL ROLE owner; $call", "BEGIN ISOLATION LEVEL $level; SET LOCAL ROLE owner; $call");
		must('postgres', 'b', 'COMMIT');
		$audit->read_captures;
	}
	return 0 if !must('postgres', 'judge', q{SELECT count(*) FROM outbox.captures WHERE name = 'main'});
	die "an insert has not exactly one event\n" if events_of_one_insert() != 1;
	return 1;
}

sub backfill_call
{
	my ($table) = @_;

	return sprintf("CALL outbox.backfill('$table', condition => '%s', batch_size => %d)", filter(), one_of(3, 1000));
}

# The rows that existed before, or that DDL has changed, reach the consumer only in this way.
sub backfill { return map { backfill_beside_a_write($_) } @{ $app->{tables} } }

sub backfill_beside_a_write
{
	my ($table) = @_;

	return if $app->{no_index} || !$app->{has_copy};
	my $write = statement();
	my $of_twin = error_in('twin', 'a', $write);

	my $error = error_in('postgres', 'a', "BEGIN; $write");
	my $call = start('postgres', 'owner', backfill_call($table));

	sleep(0.002) until $call->has_answer || must('postgres', 'judge',
		q{SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' OR wait_event = 'PgSleep'});
	compare_errors($of_twin, $error . error_in('postgres', 'a', 'COMMIT'));
	$error = ($call->finish)[1];
	die "the backfill fails: $error" if $error;
	return;
}

sub migration
{
	my $column = 'c' . fresh_id();
	my $write = statement();
	my $change = one_of('ANALYZE t', 'CREATE INDEX ON t (basket)', 'ALTER TABLE t ALTER label TYPE varchar(50)',
		"ALTER TABLE t ADD $column int; ALTER TABLE t DROP $column",
		'ALTER TABLE t RENAME id TO ident; ALTER TABLE t RENAME ident TO id');

	return in_both('owner', one_of('VACUUM t', 'VACUUM FULL t', 'REINDEX TABLE t')) if chance(0.2);
	if ($app->{no_index} || !$app->can_fill_columns || chance(0.7))
	{
		return compare_errors(map { race($_, "SET LOCAL ROLE owner; $change", $write) } qw(twin postgres));
	}
	in_both('owner', "ALTER TABLE t ADD $column int DEFAULT 5");
	push @{ $app->{columns} }, $column if $app->{payload} =~ /row|old_values/;
	return backfill();
}

sub migrate_secrets
{
	return if !@{ $app->{secrets} };
	in_both('owner', $_) foreach $app->secret_migration;
	return write_both('a', "UPDATE t SET password = $app->{secrets}[-1] || ' copied', n = n + 1");
}

sub attach_captured_table
{
	return if !$app->{partitioned} || @{ $app->{tables} } > 1;
	in_both('owner', 'ALTER TABLE t DETACH PARTITION t_0');
	define($app->capture('t_0'));
	in_both('owner', 'ALTER TABLE t ATTACH PARTITION t_0 FOR VALUES IN (0)');
	die "events are doubled, and lint() is silent\n" if events_of_one_insert() > 1 && !must('postgres', 'judge',
		q{SELECT count(*) FROM outbox.lint() WHERE object = 'app.t_0' AND remedy ~ 'uncapture'});
	judge_events();
	must('postgres', 'owner',
		q{SELECT outbox.uncapture(captured, name) FROM outbox.captures WHERE captured = 't_0'::regclass});
	return $audit->read_captures;
}

# ----------------------------------------------------------------- histories

sub set_up
{
	in_both('judge', 'DROP SCHEMA IF EXISTS app, private, witness CASCADE');
	must('postgres', 'judge', 'SELECT outbox.reset()');
	create_application();
	in_both('a', 'CREATE TEMP TABLE ' . ($app->refuses_shadows ? 'scratch' : 'staging') . ' ()') if chance(0.7);
	$audit = OutboxAudit->new($app, sub { must('postgres', 'judge', @_) });
	return;
}

# A unique column whose NOT NULL is not validated, beside a key that is no better for a backfill.
sub add_unfinished_key
{
	return if $version < 18 || !$app->{lines} || $app->{partitioned} || $app->{payload} =~ /row|old_values/;
	return if !$app->can_fill_columns;
	return in_both('owner', <<'SQL');
ALTER TABLE t ADD token uuid UNIQUE, ADD serial serial UNIQUE, DROP CONSTRAINT t_pkey CASCADE;
ALTER TABLE t ALTER token SET DEFAULT gen_random_uuid(), ADD NOT NULL token NOT VALID;
CREATE UNIQUE INDEX ON t ((id + 0)); GRANT ALL ON t_serial_seq TO writer
SQL
}

sub add_business_captures
{
	my @numbers = @_;

	foreach my $number (@numbers)
	{
		my $error = define($app->business_capture($number));

		die "a business capture is refused: $error" if $error;
	}
	return;
}

sub play
{
	my @scenes = ((\&one_statement) x 14, (\&transaction) x 6, (\&two_writers) x 3, \&migration, \&migration,
		\&migrate_secrets, \&write_beside_a_shadow, (\&write_without_event) x ($app->{alarm} eq 'none' ? 1 : 3),
		$app->{has_copy} ? (\&capture, \&backfill, \&attach_captured_table) : ());

	set_up();
	add_unfinished_key() if $app->{payload} eq 'sum' && chance(0.3);
	# Captures fire in the order of their creation.
	add_business_captures(1) if chance(0.3);
	return if $app->{has_copy} && !capture() && !capture();
	$count{captured}++;
	judge_events() if $app->{has_copy};
	add_business_captures(2 .. ($app->{has_copy} ? one_of(1, 2, 3) : one_of(3, 4, 5)));
	define($app->other_capture) if chance(0.2);
	define($app->transition) if chance(0.2);
	foreach my $scene (\&backfill, map { one_of(@scenes) } 1 .. 25)
	{
		$scene->();
		judge_events();
		compare_copy() if $app->copy_is_promised;
	}
	return;
}

foreach my $seed ($FIRST .. $FIRST + $CASES - 1)
{
	srand($seed);
	$app = OutboxApplication->draw($version);
	plays_well("seed $seed", \&play, node => $node, app => $app, count => \%count, preamble => $ROLES);
}
note(join(', ', map { "$_: $count{$_}" } sort keys %count));
cmp_ok($count{captured}, '>=', int($CASES * 0.8), 'capture() accepts most applications');
cmp_ok($count{taken}, '>', $count{refused}, 'most writes succeed');

check_no_crash($node);
done_testing();
