# The oracle of the chaos test accepts a run in which all went well, and complains of
# each thing that is then made wrong in that run's evidence. It needs no servers.

use strict;
use warnings;

use Digest::MD5 qw(md5_hex);
use OutboxChaosCheck;
use OutboxChaosHealth;
use OutboxChaosPlan;
use OutboxChaosWriter;
use Test::More;

my @judges = (\&journal_differences, \&position_contradictions, \&terminal_differences, \&dead_letter_contradictions, \&stream_contradictions,
	\&repair_contradictions, \&effect_contradictions, \&archive_contradictions, \&dump_contradictions, \&server_contradictions,
	\&fork_contradictions, \&sequence_contradictions, \&progress_contradictions, \&unnamed_stalls, \&unnamed_losses, \&false_alarms);

# The evidence that a case changes.
my $run;

# Event N is of aggregate "odd 1". It commits at second N, and is stored and handled half a second later.
sub add_event
{
	my ($number, $id) = @_;
	my $own = { type => 'odd', aggregate => 1, id => $id, size => 5, kept => 1, outcome => 'C', end => $number };
	my $digest = md5_hex(body_of($id, 5));
	my %common = (id => $id, position => $number, type => 'odd', aggregate => 1);

	push @{ $run->{transactions} }, { outcome => 'C', begin => $number - 0.1, end => $number, events => [$own] };
	$run->{known}{$id} = $own;
	$run->{events}{$id} = { %common, state => 'published', discarded => 'f', delivery => '', committed => $number, published => 'noon', times => 1 };
	push @{ $run->{messages} }, { %common, stream => 'PARTS_0', seq => $number, time => $number + 0.5, body => $digest, bytes => $digest };
	push @{ $run->{effects} }, { n => $number, id => $id, stream => 'PARTS_0', stored => $number + 0.5, bytes => $digest };
	return;
}

# A minute with three events. The first is also in the archive, and a dump was taken between the second and the third.
sub good_run
{
	$run = { begin => 0, policy => 'block', envelope => 'binary', routes => { odd => { 2 => 1 } }, dead => {}, left => '0|0|0|0|0|0',
		memory => [5000], crashes => [], archive_problems => [], outages => [], repairs => [], forks => [], majorities => [], calms => [ { from => 50, until => 60 } ] };
	add_event(1, 'a');
	add_event(2, 'b');
	add_event(3, 'c');
	$run->{samples} = [ map { { time => $_, effects => $_ > 3 ? 3 : $_ - 1, reasons => ['ok'], details => '' } } 1 .. 60 ];
	$run->{archived} = [ { file => 'one', id => 'a', position => 1, body => md5_hex(body_of('a', 5)) } ];
	$run->{dumps} = [ { name => 'dump', begin => 2.6, end => 2.8, events => { b => 'published' }, files => { one => 1 }, health => 'not_armed', effects => 2, inbox => 2 } ];
	return;
}

sub complaints_after
{
	my ($change) = @_;

	good_run();
	$change->();
	return join("\n", map { $_->($run) } @judges);
}

sub accepts { my ($name, $change) = @_; return is(complaints_after($change), '', "accepted: $name") }
sub notices { my ($pattern, $change) = @_; return like(complaints_after($change), $pattern, "noticed: $pattern") }
sub between { my ($from, $until) = @_; return grep { $_->{time} >= $from && $_->{time} <= $until } @{ $run->{samples} } }
sub health_says { my ($reason, @times) = @_; $_->{reasons} = [$reason] foreach between(@times); return }
sub handled_at { my ($time) = @_; $_->{effects} = 2 foreach between(4, $time); return }
sub stored_at { my ($time) = @_; $run->{messages}[2]{time} = $time; return handled_at($time) }
sub outage { my ($reason) = @_; $run->{outages} = [ { name => 'an outage', from => 5, until => 25, reasons => [$reason] } ]; return }

# Event "a" is lost at second 10 and repaired at second 40.
sub loss
{
	my @messages = ({ id => 'a', replayed => 1, time => 41 });

	$run->{repairs} = [ { lost => { a => 1 }, wiped => 10, from => 11, until => 40, published => ['a'], messages => \@messages } ];
	return $run->{repairs}[0];
}

# A copy is made between "b" and "c". The primary publishes "c" and crashes, and the copy goes on with "d" at this position.
sub fork_at
{
	my ($position) = @_;

	add_event(4, 'd');
	$_->{position} = $position foreach $run->{events}{d}, $run->{messages}[3];
	$_->{effects} = 4 foreach between(5, 60);
	$run->{forks} = [ { copied => 2.5, crashed => 3.6, forgotten => { c => delete $run->{events}{c} } } ];
	return $run->{forks}[0];
}

# A subscription stands at 1000 when the majority stops, and at 1500 afterwards.
sub reads_meanwhile
{
	my ($count) = @_;

	$run->{majorities} = [ { before => { OUTBOX => { position => 1000, read => 40 } }, after => { OUTBOX => { position => 1500, read => 40 + $count } } } ];
	return;
}

accepts('a good run', sub { });

notices(qr/outcome C: 0 of 1 events exist/, sub { $run->{dumps} = []; delete $run->{events}{c} });
notices(qr/outcome R: 1 of 1 events exist/, sub { $run->{transactions}[2]{outcome} = 'R' });
notices(qr/went back to a savepoint/, sub { push @{ $run->{transactions}[0]{events} }, { %{ $run->{known}{c} }, kept => 0 } });
notices(qr/c exists, but nobody wrote it/, sub { delete $run->{known}{c} });
notices(qr/c exists more than once/, sub { $run->{events}{c}{times} = 2 });
notices(qr/c is of aggregate odd 3/, sub { $run->{events}{c}{aggregate} = 3 });
notices(qr/its commit was over before/, sub { $run->{transactions}[1]{begin} = 4 });
notices(qr/not in the order of its transaction/, sub { unshift @{ $run->{transactions}[1]{events} }, @{ pop(@{ $run->{transactions} })->{events} } });
notices(qr/committed at 1.5, the earlier position/, sub { $run->{events}{c}{committed} = 1.5 });
notices(qr/c, position 3: pending/, sub { $run->{events}{c}{state} = 'pending' });
notices(qr/in flight: 0\|1/, sub { $run->{left} = '0|1|0|0|0|0' });
notices(qr/c was a dead letter/, sub { $run->{dead}{c} = 1 });
notices(qr/PANIC/, sub { $run->{crashes} = ['PANIC'] });
notices(qr/no relay was ever seen/, sub { $run->{memory} = [] });
notices(qr/a relay had 200000 kB/, sub { $run->{memory} = [200_000] });

notices(qr/c, position 3: published at noon, but in no stream/, sub { pop @{ $run->{messages} } });
notices(qr/x: nobody has committed it/, sub { $run->{messages}[2]{id} = 'x' });
notices(qr/c: another body/, sub { $run->{messages}[2]{body} = 'other' });
notices(qr/position and aggregate are 4 odd 1/, sub { $run->{messages}[2]{position} = 4 });
notices(qr/position and aggregate are 1 odd 1/, sub { $run->{envelope} = 'bare' });
notices(qr/no route has led odd 1 there/, sub { $run->{messages}[2]{stream} = 'PARTS_1' });
notices(qr/position 2 after 3/, sub { $run->{routes}{odd}{1} = 1; $run->{messages}[2]{stream} = 'SPARE'; @{ $run->{messages} }[ 1, 2 ] = @{ $run->{messages} }[ 2, 1 ] });
accepts('a second copy', sub { push @{ $run->{messages} }, { %{ $run->{messages}[0] }, seq => 4, time => 4 } });

my $high = 1_000_000_000_000_000;
accepts('a fork after which positions jump', sub { fork_at($high) });
accepts('a forgotten event that is wiped later', sub { fork_at($high); $run->{messages}[2]{wiped} = 9; splice(@{ $run->{effects} }, 2, 1); unhandled($run) });
notices(qr/odd 1: ce-sequence 3 follows 3/, sub { fork_at(3) });
notices(qr/odd 1: ce-sequence $high follows/, sub { fork_at($high); $run->{messages}[2]{position} = $high + 1 });
notices(qr/ce-sequence 9007199254740992 is not below 2\^53/, sub { fork_at(9_007_199_254_740_992) });
notices(qr/position 3 was given to c and d/, sub { fork_at(3) });
notices(qr/its commit was over before/, sub { fork_at(4)->{forgotten}{c}{position} = 5 });
notices(qr/c is forgotten, but was committed before the copy was made/, sub { fork_at($high)->{copied} = 3.1 });
notices(qr/c is forgotten, but not its whole transaction/, sub { fork_at($high); push @{ $run->{transactions}[2]{events} }, @{ pop(@{ $run->{transactions} })->{events} } });
notices(qr/a fork has forgotten no event that a stream has/, sub { fork_at($high); splice(@{ $run->{messages} }, 2, 1) });
notices(qr/transaction of c, outcome R: 1 of 1/, sub { fork_at($high); $run->{transactions}[2]{outcome} = 'R' });
notices(qr/transaction of d, outcome C: 0 of 1/, sub { fork_at($high); delete $run->{events}{d} });
notices(qr/c: another body/, sub { fork_at($high); $run->{messages}[2]{body} = 'other' });
notices(qr/c had no effect/, sub { fork_at($high); splice(@{ $run->{effects} }, 2, 1) });
accepts('a later dump without the forgotten event', sub { fork_at($high); @{ $run->{dumps}[0] }{qw(begin end)} = (3.7, 3.8) });
notices(qr/dump: transaction of c, outcome R: 1 of 1/, sub { fork_at($high); @{ $run->{dumps}[0] }{qw(begin end)} = (3.7, 3.8); $run->{dumps}[0]{events}{c} = 'pending' });
accepts('an effect that a fork has undone', sub { fork_at($high)->{crashed} = 25; handled_at(30) });
notices(qr/from 25.0 to 45.0 s, c was in PARTS_0 and had no effect/, sub { fork_at($high)->{crashed} = 25; handled_at(45) });

accepts('a subscription that repeats what was under way', sub { reads_meanwhile(700) });
notices(qr/OUTBOX stood at 1000, and read 1000 messages again/, sub { reads_meanwhile(1500) });

notices(qr/c had no effect/, sub { pop @{ $run->{effects} } });
notices(qr/c had no effect/, sub { pop @{ $run->{effects} }; $run->{messages}[2]{wiped} = 4 });
notices(qr/it is the second/, sub { push @{ $run->{effects} }, { %{ $run->{effects}[2] }, n => 4 } });
notices(qr/the stream has no such message/, sub { $run->{effects}[2]{bytes} = 'other' });
notices(qr/after that of a later message/, sub { @{ $run->{effects} }[ 1, 2 ] = @{ $run->{effects} }[ 2, 1 ] });

notices(qr/one: a has another body/, sub { $run->{archived}[0]{body} = 'other' });
notices(qr/one: a has position 7/, sub { $run->{archived}[0]{position} = 7 });
notices(qr/one: damaged/, sub { $run->{archive_problems} = ['one: damaged'] });
notices(qr/dump: transaction of b, outcome C: 0 of 1/, sub { $run->{dumps}[0]{events} = {} });
notices(qr/dump: transaction of a, outcome C: 0 of 1/, sub { $run->{dumps}[0]{files} = {} });
notices(qr/dump: transaction of c, outcome R: 1 of 1/, sub { $run->{dumps}[0]{events}{c} = 'pending' });
notices(qr/dump: x is there, but nobody wrote it/, sub { $run->{dumps}[0]{events}{x} = 'pending' });
notices(qr/dump: b is published, but no stream had it then/, sub { $run->{messages}[1]{time} = 2.9 });
notices(qr/dump: its health is ok/, sub { $run->{dumps}[0]{health} = 'ok' });
notices(qr/dump: it has 2 effects, and 1 entries/, sub { $run->{dumps}[0]{inbox} = 1 });
notices(qr/dump: it can't be restored/, sub { $run->{dumps}[0]{error} = 'broken' });

my $stall = qr/c was committed and in no stream, and health\(\) said only/;
notices(qr/from 3.0 to 30.0 s, $stall: ok/, sub { stored_at(30) });
notices(qr/from 7.0 to 30.0 s, $stall: ok/, sub { stored_at(30); health_says('not_connected', 4, 6) });
notices(qr/$stall: dead_letters/, sub { stored_at(30); health_says('dead_letters', 1, 30) });
notices(qr/during an outage, $stall: backlog_late/, sub { stored_at(30); health_says('backlog_late', 4, 30); outage('paused') });
accepts('a stall of 14 seconds', sub { stored_at(17) });
accepts('a stall that is named in time', sub { stored_at(30); health_says('paused', 17, 30); outage('paused') });
accepts('a stall during a restart', sub { stored_at(30); delete $_->{reasons} foreach between(16, 16) });
accepts('a stall while health() hangs', sub { stored_at(30); splice(@{ $run->{samples} }, 10, 10) });
accepts('a discarded event that waits', sub { stored_at(30); @{ $run->{events}{c} }{qw(state discarded)} = qw(failed t) });
notices(qr/c was in PARTS_0 and had no effect, and health\(\) said only: paused/, sub { handled_at(30); health_says('paused', 1, 30) });
accepts('a subscription that is said to fail', sub { handled_at(30); health_says('subscription_failing', 10, 30) });

accepts('a loss that is named and repaired', sub { loss(); health_says('stream_lost_events', 20, 40) });
notices(qr/1 events were lost, and health\(\) said only: ok/, sub { loss(); health_says('stream_lost_events', 30, 40) });
notices(qr/1 events were lost, and health\(\) never said so/, sub { loss(); health_says('stream_trouble', 11, 40) });
notices(qr/a is in no stream after the repair/, sub { loss()->{messages} = [] });
notices(qr/the remedy for OUTBOX left 2 events to a second repair/, sub { loss()->{left}{OUTBOX} = 2 });
notices(qr/b was repaired, but never lost/, sub { push @{ loss()->{messages} }, { id => 'b', replayed => 1, time => 41 } });

notices(qr/no stream had been wiped/, sub { health_says('stream_lost_events', 20, 20) });
notices(qr/did not come to ok: messages_in_doubt/, sub { health_says('messages_in_doubt', 53, 60) });
notices(qr/did not come to ok: clock_jumped/, sub { health_says('clock_jumped', 1, 60) });
accepts('the warning after a clock step', sub { health_says('clock_jumped', 1, 60); $run->{calms}[0]{clock_was_set} = 1 });

is_deeply([ shape_of(6)->{brokers}, @{ deployment_of(6) }{qw(replicas partitions)} ], [ 3, 3, 2 ], 'seed 6 of t/chaos/seeds.pl has a cluster with partitions');
is_deeply([ map { $_->{name} } map { scenes_of(@$_) } [ 4, 200 ], [ 8, 60 ], [ 11, 75 ], [ 20, 75 ], [ 107, 45 ], [ 117, 150 ] ],
	[qw(outage delete_stream outage wipe_stores outage outage wipe_stores outage outage)], 'the seeds of chaos.list have the scenes with which they found their faults');
is_deeply([ grep { has_bridge($_) } 4, 5, 6, 8, 11, 20, 107, 117 ], [], 'none of these seeds has a bridge');

good_run();
$run->{commits} = { a => 1, b => 2, c => 3 };
$_->{outcome} = 'U' foreach @{ $run->{transactions} };
is_deeply([ source_differences($run) ], [], 'accepted: the sidecar has what the source has');
delete $run->{commits}{b};
delete $run->{events}{c};
like(join("\n", source_differences($run)), qr/of b, outcome R: 1 of 1.*of c, outcome C: 0 of 1/s, 'noticed: a phantom and a loss among transactions in doubt');

done_testing();
