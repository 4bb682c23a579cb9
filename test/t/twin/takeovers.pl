# A sidecar follows another under the last release and under this tree, and is asked for replays that would be
# incomplete or wrong. The histories build on each other. Each side has its source and its sidecar in one server.

use strict;
use warnings;

use OutboxArchive;
use OutboxBridge;
use OutboxClickhouse;
use OutboxLife qw(alter_system);
use OutboxSource;
use OutboxTest;
use OutboxTwin;
use OutboxTwinAnswers;
use PostgreSQL::Test::Utils qw(system_or_bail);
use Test::More;

plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

my @sides = start_sides(extra => 'max_worker_processes = 16');

sub start_sidecar
{
	my ($side) = @_;

	end_lease($side->{node});
	bridge_to($side->{node}, 'postgres', $side->{node});
	return await_on($side, q{SELECT state = 'active' FROM outbox.bridge_status});
}

sub remove_sidecar
{
	my ($side) = @_;

	return sql_on($side, q{
		DROP EXTENSION outbox CASCADE;
		CREATE EXTENSION outbox;
		SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'sidecar'});
}

sub publish
{
	my ($side, @types) = @_;

	put($side->{node}, 1, $_) foreach @types;
	return wait_finished($side->{node}) || die 'not published';
}

sub replay
{
	my ($arguments) = @_;
	my $call = "SELECT FROM outbox.replay(${arguments}target_stream => 'R', target_prefix => 'r')";

	return sub { answer_to($_[0], $call) };
}

sub command_on_log
{
	my ($role) = @_;

	return sub { command_answer_to($_[0], '--from-database', $_[0]{node}->connstr('postgres') . " user=$role") };
}

sub command_on_archive
{
	my @arguments = @_;

	return sub { command_answer_to($_[0], '--from-archive', $_[0]{archive}, @arguments) };
}

sub compare { my @histories = @_; return compare_answers('takeovers', \@sides, @histories) }

# ------------------------------------------------------------- repeated events

foreach my $side (@sides)
{
	add_kit($side);
	start_sidecar($side);
	publish($side, qw(paid refunded));
	remove_sidecar($side);
	end_lease($side->{node});
	source_sql($side->{node}, 'owner', 'SELECT outbox.source_resend()');
	start_sidecar($side);
	await_on($side, 'SELECT count(published_at) = 2 FROM outbox.events');
	wait_finished($side->{node}) or die 'not reported';
}
compare(
	'a replay of an earlier repeated event' => replay(q{event_type => 'paid', }),
	'a replay of the last repeated event' => replay(q{event_type => 'refunded', }));

# ----------------------------------------------------------------- a successor

foreach my $side (@sides)
{
	remove_sidecar($side);
	start_sidecar($side);
	publish($side, qw(reopened shipped));
	sql_on($side, 'CREATE ROLE clerk LOGIN IN ROLE pg_read_all_data');
}
compare(
	'a replay that also reads the source' => replay(''),
	q{a replay of a successor's log} => replay('to_position => 9e18::bigint, '),
	q{outbox-replay of a successor's log} => command_on_log('postgres'),
	'outbox-replay as a role that may only read' => command_on_log('clerk'));

# --------------------------------------------------- a source that is set back

foreach my $side (@sides)
{
	my $node = $side->{node};
	my $dump = $node->basedir . '/shop.dump';

	system_or_bail('pg_dump', '-Fc', '--no-sync', '-f', $dump, '-d', source_conninfo($node, 'owner'));
	publish($side, 'closed');
	sql_on($side, 'CREATE DATABASE restored OWNER owner');
	system_or_bail('pg_restore', '--exit-on-error', '-d', source_conninfo($node, 'owner', 'restored'), $dump);
	source_sql($node, 'owner', q{SELECT outbox.source_confirm('OUTBOX')}, 'restored');
	sql_on($side, sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($node, 'sidecar', 'restored')));
	await_on($side, q{SELECT state = 'active' AND rewound_at IS NOT NULL FROM outbox.bridge_status});
}
compare('a replay from a source that was set back' => replay(''));

# ---------------------------------------------------------- without the source

sql_on($_, 'SELECT outbox.unbridge()') foreach @sides;
compare('a replay without the source' => replay(''));

# -------------------------------------------------------------------- archives

my $clickhouse = OutboxClickhouse->start;

# The table is that of the release's manual. If the range stays, the table gets the column that the error names.
sub archive_log
{
	my ($side) = @_;
	my $node = $side->{node};

	$clickhouse->query($clickhouse->definition =~ s/outbox_events/$side->{name}/r =~ s/^ *takeovers .*\n//mr);
	$side->{archive} = archive_directory();
	$side->{first} = sql_on($side, 'SELECT min(position) FROM outbox.events');
	alter_system($node, "outbox.archive_directory = '$side->{archive}'",
		sprintf(q{outbox.archive_url = '%s'}, $clickhouse->url(table => $side->{name})));
	await_on($side, q{SELECT current_setting('outbox.archive_url') <> ''});
	my @outcomes = purge_all($node, 'postgres');

	if (my ($remedy) = $outcomes[0] =~ /(ALTER TABLE .* takeovers .*)/)
	{
		$clickhouse->query($remedy);
		push @outcomes, purge_all($node, 'postgres');
	}
	return join(', then ', map { /^(\w+)/ } @outcomes);
}

compare(
	'a table without the column for takeovers' => \&archive_log,
	q{an archive, from another sidecar's turn on} => command_on_archive('--from-position', 1),
	'an archive, from its own turn on' => sub { command_on_archive('--from-position', $_[0]{first})->(@_) },
	'an end after the archive' =>
	  sub { command_on_archive('--from-position', $_[0]{first}, '--to', '2200-01-01')->(@_) });

# ------------------------------------- others that take over a restored source

# Only the spare has seen the source before its restore.
sub alarm_after_restore
{
	my ($side, $db) = @_;
	my $node = $side->{node};
	my $dump = $node->basedir . '/later.dump';
	my $restored = "restored_for_$db";

	remove_sidecar($side);
	start_sidecar($side);
	sql_on($side, "CREATE DATABASE $_") foreach $db, "$restored OWNER owner";
	$node->safe_psql($db, 'CREATE EXTENSION outbox');
	if ($db eq 'spare')
	{
		bridge_to($node, $db, $node);
		wait_bridge($node, $db, q{state = 'waiting'}) or die 'no spare';
	}

	# The last release raises the alarm too if its spare has seen a receipt that is newer than the dump.
	my $blocker = $node->background_psql('shop');
	$blocker->query_safe('BEGIN; LOCK outbox.source_version IN EXCLUSIVE MODE');
	system_or_bail('pg_dump', '-Fc', '--no-sync', '-f', $dump, '-d', source_conninfo($node, 'owner'));
	system_or_bail('pg_restore', '--exit-on-error', '-d', source_conninfo($node, 'owner', $restored), $dump);
	source_sql($node, 'owner', q{SELECT outbox.source_confirm('OUTBOX');
		UPDATE outbox.source_receipt SET at = at - interval '1 min'}, $restored);
	$node->safe_psql($db, sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($node, 'sidecar', $restored)));
	$blocker->quit;
	wait_bridge($node, $db, q{state = 'active'}) or die 'no takeover';
	my $answer = $node->safe_psql($db, q{SELECT count(*) FROM outbox.health() WHERE reason = 'source_rewound'});

	sql_on($side, "DROP DATABASE $db WITH (FORCE)");
	return "alarms: $answer";
}

compare(
	'a new sidecar on a restored source' => sub { alarm_after_restore($_[0], 'newcomer') },
	'a spare on a restored source' => sub { alarm_after_restore($_[0], 'spare') });

end_sides();
done_testing();
