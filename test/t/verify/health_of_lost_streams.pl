# A stream that was created again or has gone back makes health() critical, and
# keeps its events in the log, until a verify or an operator ends the alarm.

use strict;
use warnings;

use OutboxLoss;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retry_max_delay = 200ms\nlog_statement = none");

sub create_stream { my ($more) = @_; return $nats->api('STREAM.CREATE.OUTBOX', '{"name": "OUTBOX", "subjects": ["outbox.>"]' . ($more // '') . '}') }
sub purge { return sql(q{SET ROLE ops; SELECT action, events, reason FROM outbox.purge(older_than => '0')}) }

watch_database($node, $db);
create_roles();
ok(wait_relay($node, $db), 'a relay');

# ------------------------------------------------------------ a wiped store

wipe($nats);
events(10);
ok(has_looked($nats), 'an empty stream was created again');
is(losses(), '', 'nothing was lost');

my $offset = -s $node->logfile;
wipe($nats);
alarmed('OUTBOX', made_anew($nats, 'acknowledged sequence 11, and then '),
	'an idle relay creates the missing stream, and raises the alarm');
ok(wait_until(20, sub { slurp_file($node->logfile, $offset) =~ /WARNING:  stream "OUTBOX" may have lost events/ }), 'the log says so');
is(sql(q{SET ROLE watcher; SELECT verdict || ' ' || reason FROM outbox.health() WHERE reason ~ 'lost'}), 'critical stream_lost_events', 'a monitor sees it');
like(purge(), qr/^kept\|11\|stream OUTBOX may have lost some of its events/, 'purge keeps the events');
like(sql('SET ROLE watcher; SELECT outbox.report_html()'), qr/Events may be lost.*stream lost events.*outbox\.verify\(stream/s, 'the report has the alarm and its remedy');
like((run_command([ 'outbox-top', '--view', 'health', '--dbname', $node->connstr($db) ]))[0], qr/stream.lost.events/, 'outbox-top has it');

is(sql('SELECT missing FROM outbox.verify()'), 11, 'a verify without repair finds them missing');
sql("SELECT outbox.verify($_)") foreach 'from_position => 12', 'to_position => 2, repair => true', q{from_time => now()};
is(losses(), 'OUTBOX:1', 'the alarm stays, also after verifies of a part that find nothing amiss');
is(run_remedy(), 'OUTBOX|11|9|0|0|0|0|9', 'the remedy repairs the rest');
is(sql('SELECT verdict FROM outbox.health()'), 'ok', 'and ends the alarm');

marked($nats, 'OUTBOX');
wipe($nats);
alarmed('OUTBOX', made_anew($nats), 'a stream that has only repaired events is watched too');
is_deeply([ map { $_->[0] } sqlstates($node, $db, q{SET ROLE watcher; SELECT outbox.forget_loss('OUTBOX')}, 'SELECT outbox.forget_loss(NULL)') ],
	[ '42501', '22004' ], 'forget_loss() needs an operator and a stream');
is(sql(q{SET ROLE ops; SELECT outbox.forget_loss('OTHER'), outbox.forget_loss('OUTBOX'), outbox.forget_loss('OUTBOX')}), 'f|t|f', 'an operator ends the alarm');
is(purge(), 'removed|11|', 'then the events can go');

# ------------------------------------------------- while the connection stays

events(5);
marked($nats, 'OUTBOX');
$nats->tool('delete', 'OUTBOX');
create_stream();
events(1);
alarmed('OUTBOX', 'gave sequence 1 to a new message', 'the first acknowledgement gives a new stream away');
is(run_remedy(), 'OUTBOX|6|5|0|0|0|0|5', 'repaired');

marked($nats, 'OUTBOX');
$nats->tool('delete', 'OUTBOX');
create_stream();
foreign_messages($nats, 20);
events(1);
$node->reload;
alarmed('OUTBOX', 'created again', 'the next look finds a new stream that has grown past the old one');
is(run_remedy(), 'OUTBOX|7|6|0|0|0|0|6', 'repaired');

# ------------------------------------------------------------ an older copy

back_up($nats);
events(3);
marked($nats, 'OUTBOX');
$node->stop;
restore($nats);
foreign_messages($nats, 20);
$node->start;
alarmed('OUTBOX', 'now has another message there', 'a restored store that others have filled since');
is(run_remedy(), 'OUTBOX|10|3|0|0|0|0|3', 'repaired');

# ----------------------------------------------- what a verify cannot judge

marked($nats, 'OUTBOX');
$nats->tool('delete', 'OUTBOX');
create_stream(', "retention": "workqueue"');
$node->reload;
alarmed('OUTBOX', 'ended at sequence 0', 'created again as a work queue');
is(run_remedy(), 'OUTBOX|10|0|0|10|0|0|0', 'its events are unverifiable');
alarmed('OUTBOX', 'could not judge 10 events', 'so the alarm stays');
is(run_remedy(), 't', 'and its remedy is to forget the loss');
is(losses(), '', 'no alarm is left');

# ------------------------------------------------- a stream that stays away

sub preview_is
{
	my ($expected, $name) = @_;
	my $query = q{SELECT coalesce(reason, action) FROM outbox.purge(older_than => '0', dry_run => true) LIMIT 1};

	return ok(wait_for_query($node, $db, $query, expected => $expected, timeout => 15), $name) || diag(sql($query));
}

my $absent = 'stream OUTBOX does not exist, so it may have lost its events';
sql('ALTER SYSTEM SET outbox.stream_create = off');
$node->reload;
events(1);
marked($nats, 'OUTBOX');
back_up($nats);
wipe($nats);
preview_is($absent, 'a stream is absent, and nobody creates it');
is(purge(), "kept|11|$absent", 'purge keeps its events');
$node->stop('immediate');
restore($nats);
$node->start;
preview_is('would be removed', 'the stream is back as it was, so the next relay releases them');
is(losses(), '', 'and no alarm is left');

$nats->tool('delete', 'OUTBOX');
$node->reload;
preview_is($absent, 'it is deleted while the connection stays');
create_stream();
alarmed('OUTBOX', 'ended at sequence 0', 'when it is created again, the alarm takes over');
is(run_remedy(), 'OUTBOX|11|11|0|0|0|0|11', 'all its events were still there for the repair');
is(purge(), 'removed|11|', 'and then they can go');

check_no_crash($node);
done_testing();
