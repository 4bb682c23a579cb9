# A sidecar's log lacks what other sidecars have published. What reads only that log is complete, or says that it is
# not. replay_from_source.pl has the replays that also read the source.

use strict;
use warnings;

use IPC::Run;
use OutboxArchive;
use OutboxBridge;
use OutboxClickhouse;
use OutboxLife qw(alter_system);
use OutboxReplay;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source');
my ($first, $second) = map { new_cluster($_, nats => $nats) } qw(first second);
my @command = ('outbox-replay', '--from-database', $first->connstr('postgres'), '--dry-run');
my $target = q{target_stream => 'OUTBOX'};

sub on { return $_[0]->safe_psql('postgres', $_[1]) }
sub messages { return ($_[0]->psql('postgres', "SELECT outbox.$_[1]"))[2] }
sub state_of { return (sqlstates($_[0], 'postgres', "SELECT outbox.$_[1]"))[0][0] }
sub publish { put($source, 1, $_) foreach @_; return wait_finished($source) || die 'not published' }

# Returns the exit code of outbox-replay, and what it says.
sub run_replay
{
	IPC::Run::run([ 'outbox-replay', @_ ], '&>', \my $output);
	return ($? >> 8) . " $output";
}

bridge_to($first, 'postgres', $source);
publish('a');
$first->restart;
publish('b');
my $end_of_turn = on($first, 'SELECT max(position) FROM outbox.events');
is(messages($first, 'verify(from_position => 1)'), '', 'a restart alone leaves no gap');

# The source still has these events, but under other positions, and without the sidecar's routes and settings.
source_sql($source, 'owner', q{SELECT outbox.grant_reader('app')});
my $kit = source_conninfo($source, 'app');
my %with_kit = (
	'a replay' => [ '--from-database', $kit, '--to-nats', $nats->url ],
	'a dry run' => [ '--from-database', $kit ],
	'the routes' => [ '--routes-from', $kit, '--from-archive', PostgreSQL::Test::Utils::tempdir() ]);

command_checks_all([ 'outbox-replay', @{ $with_kit{$_} } ], 2, [qr/\A\z/], [qr/has the kit.*its sidecar/],
	"outbox-replay refuses the source for $_, and names the sidecar") foreach sort keys %with_kit;
is($nats->info('OUTBOX')->{messages}, 2, 'it has sent nothing');
command_like(\@command, qr/^all +2 /m, 'the sidecar has the events');

bridge_to($second, 'postgres', $source);
$first->stop;
publish(qw(c d));
my $meanwhile = on($second, 'SELECT now()');
like(messages($second, 'verify()'), qr/WARNING: .*other sidecars/, 'a successor says that its log begins late');
is(state_of($second, "replay($target, $_)"), 'P0002', "it refuses a replay with $_, which would lack earlier events")
  foreach 'to_position => 9e18::bigint', 'from_position => 1';
command_fails_like([ 'outbox-replay', '--from-database', $second->connstr('postgres') ], qr/other sidecars/,
	'and so does outbox-replay');

my @as_clerk = ('--from-database', $second->connstr('postgres') . ' user=Clerk');

on($second, 'CREATE ROLE "Clerk" LOGIN IN ROLE pg_read_all_data');
my ($grant) = run_replay(@as_clerk) =~ /^2 .*(SELECT outbox\.grant_reader.*;)/;

ok($grant, 'a role that may read the events, but not ask about takeovers, is refused') and on($second, $grant);
like(run_replay(@as_clerk), qr/^2 .*other sidecars/s, 'after the remedy, it learns of the takeover');

my ($own) = messages($second, 'verify()') =~ /(from_position => \d+)/ or die 'no hint';
is(state_of($second, "replay($target, to_position => 9e18::bigint, $own)"), '00000', 'it replays its own positions');

$first->start;
wait_bridge($first, 'postgres', q{state = 'waiting'}) or die 'no spare';
command_fails_like(\@command, qr/is a spare/, "outbox-replay does not take a spare's log for complete");
command_ok([ @command, '--to-position', $end_of_turn ], 'except for what it has published itself');
like(messages($first, 'replay()'), qr/WARNING: .*other sidecars/, 'a dry run on a spare warns');
on($first, q{SELECT outbox.enqueue('note', '1', 'own', '{}')});
$second->stop;
publish(qw(e f g));
is(state_of($first, $_), 'P0002', "$_ is refused after another sidecar has worked")
  foreach 'verify()', 'verify(repair => true)', "replay($target, from_position => 2)";
is(state_of($first, "check_takeovers(NULL, NULL, NULL, '$meanwhile', false)"), 'P0002', 'so is a time in the gap');
like(messages($first, 'replay(from_position => 2)'), qr/WARNING: .*other sidecars/, 'a dry run warns');
command_fails_like(\@command, qr/other sidecars/, 'outbox-replay notices the gap too');

my ($after) = messages($first, 'verify()') =~ /from_position => (\d+)/ or die 'no hint';
is(on($first, "SELECT checked, missing FROM outbox.verify(from_position => $after)"), '3|0', 'the hint gives the rest');
is(on($first, "SELECT checked, missing FROM outbox.verify(to_position => $end_of_turn)"), '2|0', 'the part before is whole too');
my $since = on($first, q{SELECT created_at FROM outbox.events WHERE event_type = 'e'});
is(messages($first, "replay($target, from_time => '$since')"), '', 'and so is the time since the takeover');
command_ok([ @command, '--from-position', $after ], 'also for outbox-replay');

$source->stop;
wait_bridge($first, 'postgres', q{state = 'unreachable'}) or die 'the source is still read';
is(state_of($first, "replay($target, from_position => $after)"), '55000', 'without the source, an open end is refused');
is(state_of($first, "replay($target, to_position => $end_of_turn)"), '00000', 'but not an end within its own turn');

# ------------------------------------------------------------------- archives

my $clickhouse = OutboxClickhouse::find() && OutboxClickhouse->start;
my %directory = map { $_->name => archive_directory() } $first, $second;
my %position = map { attribute($_, 'type') => 0 + attribute($_, 'sequence') } $nats->dump('OUTBOX');
my $streams = 0;

# Follows the remedy: replays each turn of these archives, in the order of their positions. Returns the events' types.
sub replay_turns
{
	my $stream = 'TURNS' . ++$streams;
	my @turns;

	foreach my $from (@_)
	{
		my $said = run_replay(@$from);

		push @turns, [ $1, $from ] if $said =~ /^all +\d+ +\d+ +(\d+)/m;
		push @turns, [ $1, [ @$from, '--from-position', $1, '--to-position', $2 ] ] while $said =~ /(\d+) to (\d+)/g;
	}
	run_replay(@{ $_->[1] }, '--to-nats', $nats->url, '--stream', $stream, '--subject-prefix', $stream,
		'--create-stream')
	  foreach sort { $a->[0] <=> $b->[0] } @turns;
	return join(' ', map { attribute($_, 'type') } $nats->dump($stream));
}

sub check_archive
{
	my ($name, @from) = @_;
	my $utc = sub { on($first, "SELECT to_json(timestamptz '$_[0]' AT TIME ZONE 'UTC') #>> '{}'") };

	like(run_replay(@from, @$_), qr/^2 .*other sidecars/s, "$name: outbox-replay refuses another's turn: @$_")
	  foreach [], [ '--from-position', 2 ], [ '--to-position', $position{d} ],
	  [ '--from-position', $position{c}, '--to-position', $position{d} ], [ '--from', $utc->($meanwhile) ],
	  [ '--to', $utc->($meanwhile) ];
	like(run_replay(@from, '--to-position', $end_of_turn), qr/^0 .*^all +2 /ms, "$name: but not the turn before");
	like(run_replay(@from, '--from', $utc->($since)), qr/^0 .*^all +3 /ms, "$name: nor the time after it");
	return;
}

$source->start;
wait_bridge($first, 'postgres', q{state = 'active'}) or die 'the source is not read';
$second->start;
$clickhouse->query('ALTER TABLE outbox_events DROP COLUMN takeovers') if $clickhouse;
foreach my $node ($first, $second)
{
	wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM outbox.replays WHERE state IN ('queued', 'running')});
	alter_system($node, "outbox.archive_directory = '$directory{ $node->name }'");
	alter_system($node, sprintf(q{outbox.archive_url = '%s'}, $clickhouse->url)) if $clickhouse;
}
if ($clickhouse)
{
	my ($remedy) = purge_all($first, 'postgres') =~ /(ALTER TABLE [^|\n]*)/;

	ok($remedy, 'a range stays if the table cannot record its takeover') and $clickhouse->query($remedy);
}
purge_all($first, 'postgres');
check_archive('files', '--from-archive', $directory{first});
check_archive('ClickHouse', '--from-clickhouse', $clickhouse->url) if $clickhouse;
purge_all($second, 'postgres');

my $all = 'a b own c d e f g';
is(replay_turns(map { [ '--from-archive', $_ ] } values %directory), $all, 'the turns of both archives are whole');
is(replay_turns([ '--from-clickhouse', $clickhouse->url ]), $all, 'also in a table that they share') if $clickhouse;

my $files = "archive => '$directory{first}'";
is(state_of($first, "replay($target, $files)"), '38000', 'outbox.replay() refuses that archive too');
ok(wait_replay($first, 'postgres', start_replay($first, 'postgres', "$target, $files, to_position => 2"), 'done'),
	'but not one turn of it');
like(run_replay('--from-archive', $directory{first}, '--from-position', $position{e},
		'--to-position', $position{g} + 1),
	qr/^2 .*--to-position $position{g}\b/s, 'an end beyond the archive is refused');

# Such a manifest is what earlier releases wrote.
foreach my $manifest (glob "$directory{first}/*.manifest.json")
{
	my $text = slurp_file($manifest) =~ s/^ "takeovers": .*\n//mr;

	unlink($manifest);
	append_to_file($manifest, $text);
}
like(run_replay('--from-archive', $directory{first}), qr/^0 .*^all +6 /ms, 'files without that record open whole');
is(state_of($first, "replay($target, $files)"), '38000', 'and their sidecar still knows of the takeover');

check_no_crash($_) foreach $first, $second;
done_testing();
