# A sidecar's log lacks what other sidecars have published. What reads only that log is complete, or says that it is
# not. replay_from_source.pl has the replays that also read the source.

use strict;
use warnings;

use OutboxBridge;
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

bridge_to($first, 'postgres', $source);
publish('a');
$first->restart;
publish('b');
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
is(state_of($second, "replay($target, to_position => 9e18::bigint)"), '00000', 'it replays the positions that it has');
is(state_of($second, "replay($target, from_position => 1)"), 'P0002', 'but none from before its time');

$first->start;
wait_bridge($first, 'postgres', q{state = 'waiting'}) or die 'no spare';
command_fails_like(\@command, qr/is a spare/, "outbox-replay does not take a spare's log for complete");
command_ok([ @command, '--to-position', 2 ], 'except for what it has published itself');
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
is(on($first, 'SELECT checked, missing FROM outbox.verify(to_position => 2)'), '2|0', 'the part before is whole too');
my $since = on($first, q{SELECT created_at FROM outbox.events WHERE event_type = 'e'});
is(messages($first, "replay($target, from_time => '$since')"), '', 'and so is the time since the takeover');
command_ok([ @command, '--from-position', $after ], 'also for outbox-replay');

$source->stop;
wait_bridge($first, 'postgres', q{state = 'unreachable'}) or die 'the source is still read';
is(state_of($first, "replay($target, from_position => $after)"), '55000', 'without the source, an open end is refused');
is(state_of($first, "replay($target, to_position => 2)"), '00000', 'but not an end within its own turn');

check_no_crash($_) foreach $first, $second;
done_testing();
