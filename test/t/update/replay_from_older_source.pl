# A kit or a sidecar before 1.8.0 has kept no positions on the source. A replay of those events is refused or warns,
# and names the first time that works.

use strict;
use warnings;

use OutboxBridge;
use OutboxRelease;
use OutboxReplay;
use OutboxSource;
use OutboxTest;
use Test::More;

my $install = release_install('1.7.0');
my $nats = OutboxNats->start;
my $source = new_source('source', kit => 0);
my $old = new_cluster('old', nats => $nats, install_path => $install->{path});
my $new = new_cluster('new', nats => $nats);
my $replays = 0;

sub publish { put($source, 1, $_) foreach @_; return wait_finished($source) || die 'not published' }

sub install_kit
{
	source_sql($source, 'owner', release_kit($_[0]));
	return source_sql($source, 'owner', q{SELECT outbox.grant_producer('app'), outbox.grant_bridge('sidecar')});
}

sub replayed
{
	$replays++;
	my $id = start_replay($new, 'postgres', "$_[0] target_stream => 'R$replays', target_prefix => 'r$replays'");

	wait_replay($new, 'postgres', $id, 'done') or die 'not done';
	return join(' ', map { attribute($_, 'type') } $nats->dump("R$replays"));
}

# Returns the time in the hint.
sub is_refused
{
	my ($reason, $name) = @_;
	my $replay = q{SELECT outbox.replay(from_time => '2020-01-01', target_stream => 'OUTBOX')};
	my ($outcome) = sqlstates($new, 'postgres', $replay);

	like("@$outcome", qr/^P0002 .*$reason/s, $name);
	return $outcome->[1] =~ /from_time => ('[^']+')/ ? $1 : die 'no time';
}

# A successor with an empty log.
sub replace_sidecar
{
	$new->safe_psql('postgres', 'DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
	wait_for_query($source, 'shop', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'});
	end_lease($source);
	bridge_to($new, 'postgres', $source);
	return wait_bridge($new, 'postgres', q{state = 'active'}) || die 'no takeover';
}

install_kit('1.7.0');
bridge_to($new, 'postgres', $source);
publish('a');
replace_sidecar();
publish('b');

my $time = is_refused(qr/different protocols/, 'an older kit refuses the request, and does not take it for a read');
is(replayed("from_time => $time,"), 'b', 'the time in the hint works');
is((sqlstates($new, 'postgres', q{SELECT outbox.replay(target_stream => 'OUTBOX')}))[0][0], 'P0002',
	'a replay without a start is refused too');

run_kit($source);
publish('c');
replace_sidecar();
$time = is_refused(qr/kit was updated/, 'the new kit knows that it lacks the earlier positions');
is(replayed("from_time => $time,"), 'c', 'and has the later ones, without a new grant');

$new->safe_psql('postgres', 'SELECT outbox.unbridge()');
wait_for_query($source, 'shop', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'});
source_sql($source, 'owner', 'DROP SCHEMA outbox CASCADE');
install_kit('1.8.0');
bridge_to($old, 'postgres', $source);
publish('d');
$old->stop;
run_kit($source);
replace_sidecar();
publish('e');
replace_sidecar();
$time = is_refused(qr/sidecar before 1\.8\.0/, 'an updated kit remembers the events of an older sidecar');
is(replayed("from_time => $time,"), 'e', 'and serves those after them');
my ($begin) = ($new->psql('postgres', 'SELECT outbox.replay()'))[2] =~ /WARNING: +the replay begins at (.*)/;
is("'$begin'", $time, 'a replay without a start warns');
is(replayed(''), 'e', 'and leaves no hole in an aggregate');

check_no_crash($_) foreach $old, $new;
done_testing();
