# outbox.stream_config: what is refused, what a created stream gets, and that an
# existing one stays as it is. What lint() says of a stream and of libnats.

use strict;
use warnings;

use Cwd qw(abs_path);
use FindBin;
use OutboxLife;
use OutboxStreams;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => $QUICK_RETRIES);
my $no_limit = 'warning: has no limit of age or size';
my $subjects = 'info: has a number of subjects that grows with the aggregates';

sub config_has
{
	my ($server, $name, %expected) = @_;
	my $config = stream_config($server, $name);

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return is_deeply({ map { $_ => $config->{$_} } keys %expected }, \%expected, "$name has " . join(', ', sort keys %expected));
}

# --- the defaults
ok(wait_stream($node, 'OUTBOX', 'active'), 'a relay');
config_has($nats, 'OUTBOX', num_replicas => 1, storage => 'file', max_age => 0, max_bytes => -1, duplicate_window => 120e9, subjects => ['outbox.>']);
$node->safe_psql($db, q{SELECT outbox.enqueue('order', '1', 'placed', '{}'); SELECT outbox.flush()});
ok(findings($node, 'OUTBOX', $no_limit, $subjects), 'lint() finds no limit, and subjects that grow');
is($node->safe_psql($db, q{CREATE ROLE watcher; SELECT FROM outbox.grant_monitor('watcher'); SET ROLE watcher;
	SELECT count(*) FROM outbox.lint() WHERE remedy ~ 'nats stream edit OUTBOX --max-age|outbox\.subject_template'}), 2, '... with remedies, for a monitor too');
like($node->safe_psql($db, q{SELECT remedy FROM outbox.lint() WHERE remedy ~ 'max-age'}), qr/consumer loses/,
	'... and the price of a limit');
make_stream($nats, 'OUTBOX', verb => 'UPDATE', subjects => ['outbox.>'], max_age => 3600e9);
alter_system($node, q{outbox.subject_template = 'outbox.{aggregate_type}.{event_path}'});
ok(findings($node, 'OUTBOX'), 'both findings end with their remedies');

# --- invalid values
my %invalid = (
	'[]' => 'The value is not a JSON object.',
	'{"max_bytes": 1' => 'The value is not a JSON object.',
	'{} x' => 'The value is not a JSON object.',
	'{"max age": 0}' => 'Field "max age" has no valid name',
	'{"No_Ack": true}' => 'Field "No_Ack" has no valid name',
	'{"max_age": "1 month"}' => 'Field "max_age" must be a duration',
	'{"max_age": 3600}' => 'Field "max_age" must be a duration',
	'{"max_bytes": "10,000"}' => 'Field "max_bytes" must be a size',
	'{"max_bytes": 1, "max_bytes": 2}' => 'Field "max_bytes" is given twice',
	'{"num_replicas": 7}' => 'Field "num_replicas" must be a number from 1 to 5',
	'{"subjects": ["a", 1]}' => 'Field "subjects" must be an array of one or more subjects',
	'{"no_ack": true}' => 'Field "no_ack" must be false',
	'{"name": "X"}' => 'Field "name" is not allowed',
	'{"mirror": {"name": "X"}}' => 'Field "mirror" is not allowed');
my @values = sort keys %invalid;
my @errors = sqlstates($node, $db, map { "SET outbox.stream_config = '$_'" } @values);
like("@{ $errors[$_] }", qr/^22023 .*\n\Q$invalid{ $values[$_] }\E.*\nExample: /, "refused: $values[$_]") foreach 0 .. $#values;
my ($many) = sqlstates($node, $db, q{SELECT outbox.route('a', 'A', stream_config => jsonb_object_agg('f' || i, 1)) FROM generate_series(1, 101) i});
like("@$many", qr/^22023 .*more than 100 fields/s, 'refused: more fields than a stream could have');

# --- merged over the defaults
use_stream($node, 'MERGED', q{outbox.stream_config = '{"max_age": "1min", "max_bytes": 1000000, "description": "a \"b\"", "subjects": ["merged.>", "more.*"]}'});
ok(wait_stream($node, 'MERGED', 'active'), 'a stream with a configuration');
config_has($nats, 'MERGED', max_age => 60e9, max_bytes => 1e6, description => 'a "b"', subjects => [ 'merged.>', 'more.*' ], storage => 'file', duplicate_window => 60e9);

burst($node, $db, 'e', 3);
ok(wait_published($node, $db, 3), 'events are published');
$node->safe_psql($db, q{SELECT outbox.replay(target_stream => 'AGAIN', target_prefix => 'again')});
ok(wait_for_query($node, $db, 'SELECT state FROM outbox.replays', expected => 'done'), 'a replay into a new stream');
config_has($nats, 'AGAIN', max_bytes => 1e6, subjects => ['again.merged.>']);

my @command = ('outbox-replay', '--from-database', $node->connstr($db), '--to-nats', $nats->url, qw(--stream COMMAND --subject-prefix command --create-stream --quiet));
command_fails_like([ @command, '--stream-config', '{"sealed": true}' ], qr/--stream-config is invalid: Field "sealed"/, 'the command refuses an invalid one');
command_ok([ @command, '--stream-config', '{"max_bytes": "500kB"}' ], '... and takes a valid one');
config_has($nats, 'COMMAND', max_bytes => 512_000);
$node->command_checks_all([ @command, '--stream-config', '{"max_byte": 1}' ], 0, [qr/^$/], [qr/warning: .*"COMMAND".*: max_byte$/m], 'it names a field that the stream lacks');

make_stream($nats, 'EXISTING', subjects => ['existing.>'], storage => 'memory');
use_stream($node, 'EXISTING');
ok(findings($node, 'EXISTING', 'warning: acknowledges events that are not on disk', $no_limit, 'warning: lacks configured fields: description', $subjects), 'an existing stream is used as it is');
config_has($nats, 'EXISTING', max_age => 0, max_bytes => -1, subjects => ['existing.>']);
make_stream($nats, 'A$B', subjects => ['a$b.>']);
use_stream($node, 'A$B');
ok(wait_for_query($node, $db, q{SELECT remedy LIKE '%edit ''A$B''' FROM outbox.lint() WHERE object = 'stream A$B' AND problem ~ 'lacks'}),
	'the remedy quotes the name for the shell');

# --- limits in the wrong unit
use_stream($node, 'BRIEF', q{outbox.stream_config = '{"max_age": 604800000, "max_bytes": 1000}'});
ok(findings($node, 'BRIEF', 'warning: keeps events for less than a minute', 'warning: keeps less than 100 kB', $subjects),
	'lint() reports an age in milliseconds, and a size in megabytes');

# --- a field that the server doesn't know: an older one ignores it, a newer one refuses it
use_stream($node, 'FUTURE', q{outbox.stream_config = '{"max_age": 60000000000, "future": {"a": 1}, "max_byte": 5, "unused": false, "sources": [ ]}'});
ok( wait_for_query($node, $db, q{SELECT EXISTS (SELECT FROM outbox.lint() WHERE object = 'stream FUTURE' AND problem ~ ': future, max_byte$')
		OR EXISTS (SELECT FROM outbox.health() WHERE reason = 'stream_trouble' AND detail ~ 'could not create stream "FUTURE".*"future"')}),
	'a field that we do not know goes to the server, and is named if the stream lacks it');

# --- what only the server can refuse
use_stream($node, 'DISK', q{outbox.stream_config = '{"storage": "disk"}'});
ok(wait_for_query($node, $db, q{SELECT detail ~ 'could not create stream "DISK": .*; see outbox.stream_config' FROM outbox.health() WHERE reason = 'stream_trouble'}),
	'health() shows that the server refuses a value');
use_stream($node, 'THREE', q{outbox.stream_config = '{"num_replicas": 3}'});
ok(wait_for_query($node, $db, q{SELECT detail ~ 'could not create stream "THREE": .*\(10074\); see "num_replicas"' FROM outbox.health() WHERE reason = 'stream_trouble'}),
	'replicas that the user wants are not given up');

# --- verify() judges a missing stream by the setting
use_stream($node, 'GONE', q{outbox.stream_config = '{"max_age": "100ms"}'});
ok(wait_stream($node, 'GONE', 'active'), 'a stream whose events expire');
$node->safe_psql($db, q{SELECT outbox.enqueue('a', '1', 'e', '1')});
ok(wait_published($node, $db, 4), '... has had an event');
$node->safe_psql($db, 'SELECT outbox.pause()');
$nats->tool('delete', 'GONE');
ok(wait_for_query($node, $db, q{SELECT expired = 1 FROM outbox.verify(stream => 'GONE')}), 'verify() reads a max_age with a unit');
$node->safe_psql($db, 'SELECT outbox.resume()');

SKIP:
{
	skip('NEWER_NATS_SERVER names no nats-server of 2.12 or newer', 5) unless $ENV{NEWER_NATS_SERVER};
	my $newer = OutboxNats->start(program => $ENV{NEWER_NATS_SERVER});

	use_stream($node, 'ABLE', "outbox.nats_url = '" . $newer->url . "'", q{outbox.stream_config = '{"compression": "s2", "allow_msg_ttl": false}'});
	ok(wait_stream($node, 'ABLE', 'active'), 'a newer server');
	config_has($newer, 'ABLE', compression => 's2', allow_atomic => JSON::PP::true, allow_msg_ttl => JSON::PP::false, num_replicas => 1);
	use_stream($node, 'STRICT', q{outbox.stream_config = '{"future": 1}'});
	ok(wait_for_query($node, $db, q{SELECT detail ~ 'could not create stream "STRICT".*"future"' FROM outbox.health() WHERE reason = 'stream_trouble'}),
		'... refuses a field that it does not know, and health() names that');
	use_stream($node, 'ASYNC', q{outbox.stream_config = '{"persist_mode": "async"}'});
	ok(wait_stream($node, 'ASYNC', 'active'), 'a default of ours gives way to a field that excludes it');
	config_has($newer, 'ASYNC', persist_mode => 'async');
}

# --- libnats
my $library = q{SELECT object, severity FROM outbox.lint() WHERE object LIKE 'libnats %'};
SKIP:
{
	skip('only scripts/matrix insists on a libnats that we know', 1) unless $ENV{OUTBOX_TEST_KNOWN_LIBNATS};
	is($node->safe_psql($db, $library), '', 'this libnats is known; if not, see BROKER_LIBRARY_KNOWN_UP_TO');
}
check_no_crash($node);
$node->stop;
{
	local $ENV{LD_PRELOAD} = join(' ', $ENV{LD_PRELOAD} // (), abs_path("$FindBin::RealBin/../../tools/build/newer_nats.so"));
	$node->start;
}
is($node->safe_psql($db, $library), 'libnats 9.8.7|warning', 'lint() reports a libnats that is newer than we know');
done_testing();
