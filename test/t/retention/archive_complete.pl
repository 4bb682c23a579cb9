# A replay of archive files is complete or says what is missing: a file, a range, one
# side of a fork. The archive never gives up a file that removed events depend on.

use strict;
use warnings;

use File::Copy qw(move);
use OutboxArchive;
use OutboxHistory;
use OutboxLife;
use OutboxReplay;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my ($directory, $aside) = (archive_directory(), archive_directory());
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retention = -1\noutbox.archive_directory = '$directory'\njit = off");
my $archive = "archive => '$directory'";
my @target = ('--to-nats', $nats->url, qw(--stream R --subject-prefix r --create-stream));

sub archive_events
{
	my ($on, $type, $count) = @_;

	publish_events($on, $db, $type, $count);
	return purge_all($on, $db);
}

sub files_from { my ($position) = @_; return glob(sprintf('%s/outbox-postgres-%020d-*', $directory, $position)) }
sub put_aside { my (@files) = @_; move($_, $aside) foreach @files; return }
sub put_back { move($_, $directory) foreach glob("$aside/*"); return }
sub command { my (@arguments) = @_; return replay_command('--from-archive', $directory, @arguments) }

# Leaves a range archived and not removed, since a reader is in the way.
sub archive_only
{
	my $reader = $node->background_psql($db);

	$reader->query_safe('BEGIN; SELECT count(*) FROM outbox.events');
	like(purge_all($node, $db), qr/another session is using it/, 'a range is archived and not removed');
	$reader->quit;
	return;
}

# ---------------------------------------------------------------- missing files

archive_events($node, $_, 10) foreach qw(first second third);
put_aside(grep { /jsonl/ } files_from(11));
like(command(), qr/^2: .*0011-0+20.*missing/, 'a file whose manifest is there is missed');
put_aside(files_from(11));
like(command(@target), qr/^2: .*range 2.*positions 11 to 20.*: 0 events/s, 'without its manifest, too, before anything is sent');
my $id = start_replay($node, $db, "$archive, target_stream => 'R', target_prefix => 'r'");
ok(wait_until(60, sub { replay_field($node, $db, $id, 'state') =~ /done|stopped/ }), 'a replay in the server ends');
like(replay_field($node, $db, $id, 'state, done, last_error'), qr/^stopped\|0\|.*positions 11 to 20/, 'and says what is missing');
like(command('--to-position', 10), qr/^0: .*^all +10 /ms, 'what is before the gap can be had');
like(command('--from-position', 21), qr/^0: .*^all +10 /ms, 'and what is after it');
put_aside(files_from(1));
like(command(), qr/^0: .*^all +10 /ms, 'the oldest files may be deleted');
like(command('--behind', 5), qr/^2: .*positions 6 to 20/, 'but not under a replay that is to go on there');
like(command('--from', '2000-01-01'), qr/^2: .*positions 1 to 20/, 'or that asks for their time');
like(dry_run($node, $db, "$archive, from_position => 1"), qr/ERROR: .*positions 1 to 10/, 'or their positions');
put_back();
$node->safe_psql($db, "SELECT outbox.replay_resume('$id')");
ok(wait_replay($node, $db, $id, 'done'), 'with the files back the replay goes on');
is(replay_field($node, $db, $id, 'done'), 30, 'and is complete');

put_aside(files_from(21));
like(dry_run($node, $db, $archive), qr/ERROR: .*range 3.*positions 21 to 30/, 'the server misses the newest file');
put_back();
like(command('--database', 'other'), qr/^2: .*no archive files of database "other"/, 'a database without files is an error');

# Manifests as 1.0.0 wrote them don't name the previous range.
my $old = archive_directory();
append_to_file("$old/" . s{.*/}{}r, slurp_file($_) =~ s/^ "(?:previous_\w+|subject_template|envelope|cloudevents_source)": .*\n//mgr)
  foreach glob("$directory/*");
like(replay_command('--from-archive', $old), qr/^0: .*^all +30 /ms, 'files of 1.0.0 replay');
like(replay_command('--from-archive', $old, @target), qr/^0: .*warning: .*does not record the settings.*: 30 events/s,
	'with a warning about their subjects');
unlink(glob("$old/*0011-*"));
like(replay_command('--from-archive', $old), qr/^2: .*range 2.*positions 11 to 20/, 'and a gap between them is found');

# ------------------------------------------------ a range without a file is no gap

$node->safe_psql($db, q{SELECT outbox.pause('later'); SELECT outbox.enqueue('later', 'a', 'waits', '1')});
alter_system($node, 'outbox.retention = 1');
ok(wait_for_query($node, $db, 'SELECT count(*) FROM outbox.archives WHERE events = 0 AND removed_at IS NOT NULL', expected => 1, timeout => 90),
	'all events of a range are carried over');
alter_system($node, 'outbox.retention = -1');
archive_events($node, 'fourth', 10);
like(command(), qr/^0: .*^all +40 /ms, 'the archive is complete without a file of that range');
$node->safe_psql($db, q{SELECT outbox.resume('later')});
ok(wait_published($node, $db), 'the event is published');
purge_all($node, $db);
like(command(), qr/^0: .*^all +41 /ms, 'and is replayed from a later file');

# --------------------------------------------- files that a range relies on

publish_events($node, $db, 'fifth', 10);
archive_only();
unlink(files_from(42));
is(purge_all($node, $db), 'removed|10|0|', 'a range whose file has vanished meanwhile goes');
is(problems($node, $db), '', 'with a new file');

$node->safe_psql($db, q{SELECT outbox.pause('later'); SELECT outbox.enqueue('later', 'a', 'waits', '1')});
publish_events($node, $db, 'sixth', 10);
archive_only();
$node->safe_psql('template1', 'CREATE DATABASE staging TEMPLATE postgres');
like(purge_all($node, $db), qr/^removed\|10\|1\|/, 'the original removes a range that its copy still has');
$node->safe_psql('staging', q{SELECT outbox.arm(); SELECT outbox.resume('later')});
ok(wait_published($node, 'staging'), 'the copy publishes more of it');
like(purge_all($node, 'staging'), qr/^removed\|11\|0\|/, 'and archives it again');
is(problems($node, $db), '', 'the file of the original is still there');
unlink(glob("$directory/outbox-staging-*"));
$node->safe_psql($db, 'DROP DATABASE staging');

# ------------------------------------------------------------------------ a fork

$node->safe_psql($db, q{SELECT outbox.resume('later')});
ok(wait_published($node, $db), 'nothing is pending');
purge_all($node, $db);
$node->stop;
$node->backup_fs_cold('cold');
$node->start;
archive_events($node, 'original', 10);
$node->stop;
my $copy = PostgreSQL::Test::Cluster->new('copy');
$copy->init_from_backup($node, 'cold');
$copy->start;
is(archive_events($copy, 'copy', 9), 'removed|9|0|', 'a cold copy archives other events under the same positions');
my ($first, $last) = split(/\|/, $copy->safe_psql($db, 'SELECT max(first_position), max(last_position) FROM outbox.purges'));
like(dry_run($copy, $db, $archive), qr/ERROR: .*fork.*position $first .*00$first-0+$last.*00$first-0+@{[ $last + 1 ]}/s, 'a replay names the fork');
like(command(@target), qr/^2: .*fork.*position $first .*: 0 events/s, 'the command, too, before anything is sent');
is(dry_run($copy, $db, "$archive, event_type => 'original'"), 10, 'a filter gets one side');
is(dry_run($copy, $db, "$archive, event_type => 'copy'"), 9, 'or the other');
unlink(glob("$directory/*00$first-*00$last.*"));
like(dry_run($copy, $db, $archive), qr/ERROR: .*positions $first to $last/, 'the other side does not stand in for a missing file');

check_no_crash($copy);
done_testing();
