# After a rewind, the sidecar skips the events that it has, and no others.

use strict;
use warnings;

use OutboxBridge;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('sidecar', nats => $nats);
my $source = new_source('source');
my $same = q{, event_id => '11111111-1111-1111-1111-111111111111', occurred_at => '2026-01-01'};
my $mended = q{, event_id => '22222222-2222-2222-2222-222222222222'};

source_sql($source, 'app', q{BEGIN; SELECT outbox.enqueue('order', '1', 'prepared', '{}'); PREPARE TRANSACTION 'p'});
$source->stop;
my $data = $source->data_dir;
system('cp', '-a', $data, "$data.copy") == 0 or die 'cp';
$source->start;
source_sql(
	$source, 'app', qq{
	COMMIT PREPARED 'p';
	SELECT outbox.enqueue('order', '2', 'placed', '{}' $same);
	SELECT outbox.enqueue('order', '3', 'mended', '{}' $mended)});
source_sql($source, 'owner', q{UPDATE outbox.source_event SET subject = 'a b' WHERE event_type = 'mended'});
bridge_to($node, 'postgres', $source);
ok(wait_logged($node, 'postgres', 'prepared placed mended'), 'the sidecar has events that the copy lacks');
wait_for_query($node, 'postgres', 'SELECT count(published_at) = 2 FROM outbox.events') or die 'not published';

$node->stop;
$source->stop;
rename($data, "$data.old") and rename("$data.copy", $data) or die "rename: $!";
$source->start;
put($source, 2, 'cancelled', $same);
put($source, 3, 'mended', $mended);
$node->start;
wait_bridge($node, 'postgres', 'rewound_at IS NOT NULL') or die 'no rewind';
ok(wait_logged($node, 'postgres', 'prepared placed cancelled mended'),
	'a reread replaces the unfinished events, and skips none that only resembles a known one');

source_sql($source, 'app', q{COMMIT PREPARED 'p'});
put($source, 1, 'last');
wait_for_query($node, 'postgres', q{SELECT count(*) = 1 FROM outbox.events WHERE event_type = 'last'}) or die 'not read';
is($node->safe_psql('postgres', q{SELECT count(*) FROM outbox.events WHERE event_type = 'prepared'}),
	1, 'a prepared transaction that commits again after the reread is logged once');
wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.dead_letters') or die 'no dead letters';
unlike(slurp_file($node->logfile), qr/wait for longer/, 'a refused event is not taken for a late one');

# A source that has no events learns the positions too, for the next sidecar.
$source->safe_psql('postgres', 'CREATE DATABASE empty OWNER owner');
run_kit($source, 'empty');
source_sql($source, 'owner', q{SELECT outbox.grant_bridge('sidecar')}, 'empty');
$node->safe_psql('postgres', sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($source, 'sidecar', 'empty')));
wait_for_query($source, 'empty', 'SELECT count(*) > 0 FROM outbox.source_receipt') or die 'no receipt';
cmp_ok($source->safe_psql('empty', 'SELECT max(reserved) FROM outbox.source_receipt'),
	'>=', $node->safe_psql('postgres', 'SELECT max(position) FROM outbox.log'), 'an empty source reserves the used positions');

check_no_crash($node);
done_testing();
