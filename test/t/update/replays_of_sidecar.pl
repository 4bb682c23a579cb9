# A sidecar is updated before its kit. Its replays from 1.8.0 then reach the source, and can be managed there.

use strict;
use warnings;

use OutboxBridge;
use OutboxHealth qw(remedy_statements);
use OutboxRelease;
use OutboxReplay;
use OutboxRequests;
use OutboxSource;
use OutboxTest;
use Test::More;

my $install = release_install('1.8.0');
my $nats = OutboxNats->start;
my $source = new_source('source', kit => 0);
my $sidecar = new_cluster('sidecar', nats => $nats, install_path => $install->{path});

source_sql($source, 'owner', release_kit('1.8.0'));
source_sql($source, 'owner', q{SELECT outbox.grant_producer('app'), outbox.grant_bridge('sidecar')});
use_source($source);
bridge_to($sidecar, 'postgres', $source);
put($source, 1, 'before');
wait_finished($source);
my $id = start_replay($sidecar, 'postgres',
	q{query => 'SELECT * FROM outbox.log WHERE 1 / (position - position) = 1', target_stream => 'OUTBOX'});
wait_replay($sidecar, 'postgres', $id, 'stopped');

update_node($sidecar, $install, 'postgres');
put($source, 1, 'between');
ok(wait_finished($source), 'the new sidecar publishes for the old kit');

run_kit($source);
like(outcome_of($id), qr/^stopped\|\|SQLSTATE 22012; /, 'the new kit learns of the replay, but not of its text');
on_call(grep { /replay_cancel/ } remedy_statements(finding('replay_stopped')));
ok(wait_on_call(q{SELECT bool_and(verdict = 'ok') FROM outbox.health()}), 'an operator from before can end its warning');

done_testing();
