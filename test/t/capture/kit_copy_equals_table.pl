# The applications of copy_equals_table.pl write a table that the kit captures, beside migrations and backfills.
# After each scene the copy that a consumer builds from the events equals the table. A backfill fails no write, and the
# capture only one whose event it cannot make. No event has a secret.
#
# CAPTURE_SEED is the first seed, and CAPTURE_CASES the number of seeds. The first CAPTURE_SIDECARS of them run once
# more, with outbox-sidecar, NATS and a subscription. A failure prints its history.

use strict;
use warnings;

use OutboxApplication qw(one_of chance);
use OutboxKitApplication;
use OutboxKitConsumer;
use OutboxSource;
use OutboxTest;
use OutboxWriters;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(sleep);

my $FIRST = $ENV{CAPTURE_SEED} // 1;
my $CASES = $ENV{CAPTURE_CASES} // usual_or_full(4, 16);
my $SIDECARS = $ENV{CAPTURE_SIDECARS} // 1;
my $ROLES = <<'SQL';
CREATE ROLE admin; CREATE ROLE writer; GRANT pg_read_server_files TO owner, writer;
GRANT CREATE ON DATABASE postgres TO admin, owner;
SQL

my $node = new_source('source', kit => 0, initdb => [ '--encoding=UTF8', '--locale=C' ],
	extra => "autovacuum = off\njit = off\nlog_statement = none");
$node->safe_psql('postgres', $ROLES);
my $version = $node->safe_psql('postgres', q{SELECT current_setting('server_version_num')::int / 10000});
my $kit = kit_file();

my ($app, $consumer, %count);

sub step { my @step = @_; return must('postgres', @step) }

sub try_write { my @step = @_; return compare_errors(error_in('postgres', @step)) }

# The application's statements violate constraints and assertions, change a row twice, or use ON CONFLICT or TRUNCATE
# where PostgreSQL does not allow it.
sub check_error
{
	my ($error) = @_;

	return if $app->has_deferrable_key && $error =~ /cannot make its event.*above READ COMMITTED/s;
	die "the capture fails a write: $error" if $error =~ /function \S*outbox/;
	die "a write fails: $error" if $error !~ /SQLSTATE:  (23...|P0004|21000|27000|0A000|55000|55006)/;
	return;
}

sub ask { my ($query) = @_; return step('judge', $query) }

sub events { return ask('SELECT count(*) FROM outbox.source_event') }

sub compare_copy { return $count{'compared rows'} += $consumer->compare }

sub health_asks_for_capture
{
	return ask(q{SELECT count(*) FROM outbox.health() WHERE verdict <> 'ok' AND remedy ~ 'capture\(.*backfill'});
}

# Starts a query, and returns its session when the query has ended or waits.
sub start_and_let_run
{
	my ($name, $query) = @_;
	my $session = start('postgres', $name, $query);

	sleep(0.01) until $session->has_answer || ask(<<"SQL");
SELECT count(*) FROM pg_stat_activity
WHERE application_name = '$name' AND (wait_event_type = 'Lock' OR wait_event = 'PgSleep')
SQL
	return $session;
}

# ------------------------------------------------------- the kit and its capture

sub install_kit
{
	my $session = session('postgres', 'admin');

	remark("/* admin */ \\i $kit");
	$session->start(slurp_file($kit));
	my (undef, $error) = $session->finish;

	die "the kit fails: $error" if $error;
	return;
}

# No trigger of the application reacts to the row.
sub expect_working_capture
{
	my $before = events();

	step('c', $app->insert(fresh_id()));
	my $events = events() - $before;

	die "an insert has $events events\n" if $events != 1;
	return;
}

sub capture
{
	step('owner', $app->capture);
	return expect_working_capture();
}

sub run_kit_again
{
	install_kit();
	return expect_working_capture();
}

sub truncate_table
{
	my $truncate = $app->spell('TRUNCATE t');

	return step('b', $truncate) if $app->{allows_truncate};
	die "TRUNCATE is not refused\n" if error_in('postgres', 'b', $truncate) !~ /on_truncate/;
	return;
}

# -------------------------------------------------------------------- backfills

# The transaction writes before the backfill begins, and again while it runs.
sub backfill_beside_a_transaction
{
	step('a', 'BEGIN ISOLATION LEVEL ' . isolation_level() . '; SELECT; SAVEPOINT s');
	step('a', try_write('a', statement()) ? 'SAVEPOINT s' : 'ROLLBACK TO s');
	my $call = start_and_let_run('owner', $app->backfill('batch_size => ' . one_of(1, 3, 1000)));

	step('a', 'ROLLBACK TO s') if !try_write('a', statement());
	try_write('a', one_of(qw(COMMIT COMMIT COMMIT ROLLBACK)));
	my (undef, $error) = $call->finish;

	die "the backfill fails: $error" if $error;
	return;
}

# The rate leaves many seconds for the cancel. Another session goes on, whose settings print the keys differently.
sub interrupted_backfill
{
	step('c', $app->insert(map { fresh_id() } 1 .. 12));
	$consumer->start_anew;
	my ($before, $rows, $writes) = (events(), ask($app->spell('SELECT count(*) FROM t')), one_of(0, 2, 4));
	my $call = start('postgres', 'owner', $app->backfill('batch_size => 3', 'rate => 1'));

	sleep(0.01) until $call->has_answer || events() > $before;
	step('operator', <<'SQL');
SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE application_name = 'owner' AND state = 'active'
SQL
	my (undef, $error) = $call->finish;

	return if !$error;
	die "the backfill fails: $error" if $error !~ /due to user request/;
	one_statement() foreach 1 .. $writes;
	install_kit() if chance(0.2);
	step('colleague', $app->backfill('batch_size => ' . one_of(2, 1000)));
	die "the backfill has not sent each row once\n" if !$writes && events() - $before != $rows;
	$count{'resumed backfills'}++;
	return;
}

# The consumer begins with nothing, so a row that the backfill leaves out is missing in the copy.
sub backfill
{
	return interrupted_backfill() if chance(0.3);
	$consumer->start_anew;
	return backfill_beside_a_transaction();
}

# ------------------------------------------------------------------- migrations

sub harmless_migration
{
	my $change = $app->spell(one_of('ANALYZE t', 'CREATE INDEX ON t (basket)',
		'ALTER TABLE t ALTER label TYPE varchar(50)', 'ALTER TABLE t ADD brief int; ALTER TABLE t DROP brief',
		'ALTER TABLE t RENAME id TO ident; ALTER TABLE t RENAME ident TO id'));
	my $write = statement();

	return step('owner', $app->spell(one_of('VACUUM FULL t', 'REINDEX TABLE t'))) if chance(0.2);
	return compare_errors(race('postgres', "SET LOCAL ROLE owner; $change", $write));
}

sub migrate_secrets
{
	return if !@{ $app->{secrets} };
	return map { step('owner', $app->spell($_)) } $app->secret_migration;
}

# Only a missing listed column needs a new call. The consumer's rows get their columns by a backfill.
sub migrate_payload
{
	my ($kind, $name) = (one_of(qw(add rename rename drop)), 'c' . fresh_id());
	my $columns_before = @{ $app->{columns} };

	if ($kind eq 'add')
	{
		step('owner', $app->spell("ALTER TABLE t ADD $name int DEFAULT 5"));
		push @{ $app->{columns} }, $name if $app->{payload} eq 'row';
	}
	elsif ($kind eq 'rename')
	{
		my $column = one_of(qw(n label doc maker));

		step('owner', $app->renaming($column, $name));
		$app->leave_out_of_payload($column) if $app->{payload} eq 'columns';
	}
	else
	{
		step('owner', $app->spell('ALTER TABLE t DROP IF EXISTS twice'));
		$app->leave_out_of_payload('twice');
	}
	if ($app->{payload} eq 'columns' && @{ $app->{columns} } != $columns_before)
	{
		write_after_migration();
		return repair();
	}
	expect_working_capture();
	return backfill();
}

# An insert has its event, or it fails and health() says what to do.
sub write_after_migration
{
	my $before = events();
	my $error = error_in('postgres', 'c', $app->insert(fresh_id()));

	if ($error)
	{
		die "an insert fails: $error" if $error !~ /cannot make its event/;
		die "an insert fails, and health() is silent\n" if !health_asks_for_capture();
	}
	else
	{
		die "an insert has no event\n" if events() == $before;
		one_of(\&one_statement, \&transaction)->() foreach 1 .. 3;
	}
	install_kit() if chance(0.2);
	return;
}

sub repair
{
	$count{repairs}++;
	capture();
	return backfill();
}

# If health() asks for nothing, the copy must be right as it is.
sub rename_table
{
	my $former = $app->spell('t');

	step('owner', $app->renaming('t', 't' . fresh_id()));
	step('owner', "CREATE TABLE $former (LIKE " . $app->spell('t') . ')') if chance(0.3);
	write_after_migration();
	return health_asks_for_capture() ? repair() : ();
}

sub migrate_key
{
	my $column = one_of(split(/,/, $app->{key}), $app->row_key || ());

	step('owner', chance(0.5) && $app->dropping_of_key || $app->renaming($column, 'k' . fresh_id()));
	write_after_migration();
	return repair();
}

# The capture works again, and has missed nothing.
sub revert_renamed_key
{
	my $column = one_of(split(/,/, $app->{key}));
	my $former = $app->spell($column);

	step('owner', $app->renaming($column, 'k' . fresh_id()));
	write_after_migration();
	step('owner', $app->renaming($column, $former));
	return expect_working_capture();
}

# The manual's way misses no change, even of a writer whose snapshot is older than the migration.
sub migrate_and_capture_at_once
{
	my $renamed = one_of('t', split(/,/, $app->{key}));

	step('a', 'BEGIN ISOLATION LEVEL ' . isolation_level() . '; SELECT');
	step('owner', join('; ', $app->renaming($renamed, 'm' . fresh_id()), $app->capture));
	try_write('a', $_) foreach statement(), 'COMMIT';
	die "a change was missed\n" if health_asks_for_capture();
	return $renamed eq 't' ? () : backfill();
}

# ------------------------------------------------------ overlapping transactions

# Two writers can deadlock or fail to serialize, and a transaction that has failed refuses further statements.
sub finish_overlapping
{
	my ($session) = @_;
	my $error = error_at_end($session);

	check_error($error) if $error && $error !~ /SQLSTATE:  (40001|40P01|25P02)/;
	$count{'overlapping steps that ' . ($error ? 'fail' : 'succeed')}++;
	return;
}

# A trigger cannot keep the ids of two open transactions unique, so there "b" takes no id that "a" could take.
sub overlapping_transactions
{
	my $of_b = !$app->{by_trigger} ? statement() : one_of($app->insert(fresh_id()),
		map { $app->spell("$_ WHERE id > 100") } 'UPDATE t SET n = n + 1', 'DELETE FROM t');

	step('a', 'BEGIN ISOLATION LEVEL ' . isolation_level() . '; SELECT');
	finish_overlapping(start('postgres', 'a', statement())) if chance(0.5);
	my $other = start_and_let_run('b', 'BEGIN ISOLATION LEVEL ' . isolation_level() . "; $of_b; COMMIT");

	finish_overlapping(start('postgres', 'a', $_)) foreach statement(), 'COMMIT';
	finish_overlapping($other);
	return step('b', 'ROLLBACK');
}

# One writer frees or takes an id. The other, whose snapshot is older, gives it to a new row for a moment.
sub contended_id
{
	my $id = int(rand(8));
	my $insert = $app->insert($id);
	my $next = one_of('DELETE FROM t', 'UPDATE t SET n = n + 1',
		$app->{lines} ? () : 'UPDATE t SET id = ' . fresh_id());

	step('a', 'BEGIN ISOLATION LEVEL ' . isolation_level() . '; SELECT');
	try_write('b', one_of($app->spell("DELETE FROM t WHERE id = $id"), $app->{by_trigger} ? () : $insert));
	finish_overlapping(start('postgres', 'a', $_))
	  foreach $insert, $app->spell("$next WHERE tag = currval('tags')"), 'COMMIT';
	return;
}

# -------------------------------------------------------------------- histories

sub set_up
{
	step('judge', 'DROP SCHEMA IF EXISTS app, private, outbox CASCADE');
	step('admin', 'SET ROLE ' . one_of(qw(admin admin owner)));
	install_kit();
	step('admin', q{SELECT outbox.grant_producer('owner'), outbox.grant_bridge('sidecar')});
	$consumer = OutboxKitConsumer->new($app, $node);
	create_application();
	step('b', q{SET DateStyle = 'German'; SET extra_float_digits = -3; SET bytea_output = 'escape'}) if chance(0.5);
	step('c', 'SET ROLE writer; SET client_min_messages = warning');
	step('owner', q{SET DateStyle = 'SQL, DMY'; SET extra_float_digits = -3}) if chance(0.5);
	step('colleague', q{SET ROLE owner; SET TimeZone = 'America/Lima'});
	step('colleague', "SET default_transaction_isolation = '" . isolation_level() . "'");
	return;
}

sub play_scene
{
	my ($scene) = @_;

	$scene->();
	compare_copy();
	die "health() asks for a capture that works\n" if health_asks_for_capture();
	return;
}

sub play
{
	my @scenes = ((\&one_statement) x 14, (\&transaction) x 6, (\&harmless_migration) x 2, \&migrate_secrets,
		\&capture, \&run_kit_again, \&truncate_table, \&backfill, \&migrate_payload, \&rename_table, \&migrate_key,
		\&revert_renamed_key, \&migrate_and_capture_at_once);

	set_up();
	capture();
	play_scene(\&backfill);
	play_scene(one_of(@scenes)) foreach 1 .. 20;
	# It is "a" that closes a cycle, and it should be the victim in every run of a seed.
	step('a', q{RESET ROLE; SET deadlock_timeout = '20ms'; SET ROLE writer});
	step('b', q{RESET ROLE; SET deadlock_timeout = '10s'; SET ROLE writer});
	play_scene(one_of(\&overlapping_transactions, \&contended_id)) foreach 1 .. 16;
	return;
}

sub play_seed
{
	my ($seed, $has_sidecar) = @_;

	srand($seed);
	($app, $consumer) = OutboxKitApplication->draw($version);
	$app->{has_sidecar} = $has_sidecar;
	plays_well("seed $seed" . ($has_sidecar ? ' with a sidecar' : ''), \&play,
		node => $node, app => $app, count => \%count, check_error => \&check_error,
		preamble => "CREATE ROLE owner; CREATE ROLE sidecar;\n$ROLES");
	$consumer->stop if $consumer;
	return;
}

play_seed($FIRST + $_, 0) foreach 0 .. $CASES - 1;
play_seed($FIRST + $_, 1) foreach 0 .. $SIDECARS - 1;
note(join(', ', map { "$_: $count{$_}" } sort keys %count));
cmp_ok($count{taken}, '>', $count{refused} // 0, 'most writes succeed');
cmp_ok($count{'compared rows'}, '>', 0, 'the tables had rows');

check_no_crash($node);
done_testing();
