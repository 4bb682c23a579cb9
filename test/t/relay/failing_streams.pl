# Streams that are full, missing or forbidden hold up no other stream, use no attempts
# and little memory, and are named wherever an operator looks.

use strict;
use warnings;

use IPC::Run;
use OutboxLife;
use OutboxSql;
use OutboxStreams;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

# Huge pages would count as memory that a process uses.
delete $ENV{GLIBC_TUNABLES};

sub users
{
	my ($permissions) = @_;

	return "users: [ { user: admin, password: p }, { user: relay, password: p, permissions: { $permissions } } ]";
}

my $db = 'postgres';
my $nats = OutboxNats->start(user => 'admin', password => 'p', authorization => users('publish: { deny: "secret.>" }'));
make_stream($nats, 'OUTBOX', subjects => ['outbox.>'], max_age => 3600e9);
make_stream($nats, 'GOOD', subjects => ['good.>']);
make_stream($nats, 'FULL', subjects => ['full.>'], max_msgs => 1, discard => 'new');
make_stream($nats, 'SECRET', subjects => ['secret.>'], max_age => 3600e9);

my $node = new_cluster('main', extra => "outbox.nats_url = '" . ($nats->url =~ s/admin/relay/r) . "'\n$QUICK_RETRIES" . <<'CONF');
outbox.stream_create = off
outbox.relay_memory = 4MB
outbox.max_attempts = 1
log_statement = none
CONF
use_node($node, $db);

sub becomes
{
	my ($query, $expected) = @_;

	return wait_for_query($node, $db, "SET ROLE watcher; $query", expected => $expected);
}

sub top
{
	my ($role) = @_;
	my $program = $node->config_data('--bindir') . '/outbox-top';
	my $screen = '';

	IPC::Run::run([ $program, '-h', $node->host, '-p', $node->port, '-U', $role, '-v', 'streams', '-i', '0.1', $db ], '<', \'', '>&', \$screen);
	return $screen;
}

sub relay_megabytes
{
	my ($kilobytes) = slurp_file('/proc/' . relay_pid($node, $db) . '/status') =~ /^RssAnon:\s+(\d+)/m;

	return $kilobytes / 1024;
}

my $STATES = q{SELECT string_agg(concat_ws(' ', stream, state, backlog), ', ' ORDER BY stream) FROM outbox.stream_status};
my $STREAM_ROWS = q{FROM outbox.health() WHERE reason IN ('stream_trouble', 'circuit_open', 'not_connected')};

sql(q{CREATE ROLE watcher LOGIN IN ROLE pg_monitor});
ok(becomes($STATES, 'OUTBOX active 0'), 'without routes, the view has outbox.stream');

# These take every place that aggregate types have in the counters.
sql(q{SELECT count(outbox.enqueue('type' || i, '1', 'e', '{}')) FROM generate_series(1, 130) i});
ok(wait_published($node, $db, 130), 'many aggregate types');

sql(q{SELECT outbox.route(t, upper(t)) FROM unnest('{good, full, missing}'::text[]) t; SELECT outbox.route('secret', 'SECRET', 'secret.{aggregate_id}')});
ok(becomes($STATES, 'FULL active 0, GOOD active 0, MISSING stream unavailable 0, OUTBOX active 0, SECRET active 0'), 'a missing stream shows before it has events');

# ------------------------------------------------------------ three streams fail

# The waiting events take 48 MB, twelve times the relay's memory.
my $before = relay_megabytes();
sql(q{SELECT count(outbox.enqueue_text(t, (i % 100)::text, 'e', repeat('x', 16000))) FROM generate_series(1, 1000) i, unnest('{full, missing, secret}'::text[]) t});
burst($node, $db, $_, 100) foreach qw(good other);
ok(becomes($STATES, 'FULL refusing 999, GOOD active 0, MISSING stream unavailable 1000, OUTBOX active 0, SECRET refusing 1000'), 'each stream has its state and backlog');
ok(wait_until(60, sub { stored($nats, 'GOOD') == 100 && stored($nats, 'OUTBOX') == 230 }), 'the other streams have the later events');
ok(becomes(q{SELECT string_agg(concat_ws(' ', stream, published, CASE WHEN backlog > 0 THEN failed > 3 END, oldest_pending_age > '0'), ', ' ORDER BY stream) FROM outbox.stream_status},
		'FULL 1 t t, GOOD 100, MISSING 0 t t, OUTBOX 230, SECRET 0 t t'), 'and its own counters');
is(sql('SELECT max(attempts), (SELECT count(*) FROM outbox.dead_letters) FROM outbox.delivery'), '0|0', 'no attempt is used');
cmp_ok(relay_megabytes() - $before, '<', 24, 'the relay does not hold what waits');

ok(becomes(qq{SELECT string_agg(verdict || ' ' || split_part(detail, ' since ', 1) || ': ' || split_part(remedy, ' See docs', 1), E'\\n' ORDER BY detail) $STREAM_ROWS},
		join("\n",
			'critical stream FULL: refusing: Make room in stream FULL: raise its limits, or remove messages. '
			  . 'A consumer that has not read them loses them.',
			'critical stream MISSING: stream unavailable: Create stream MISSING, or set outbox.stream_create to on and reload.',
			'critical stream SECRET: refusing: Permit the NATS user to publish to the subjects of stream SECRET.')),
	'health() has one row for each, with its remedy');
ok(becomes('SELECT state, stream FROM outbox.status()', 'stream unavailable|MISSING'), 'status() has one row, with the stream that is unavailable');
is(sql(q{SELECT state = 'stream unavailable' AND last_error !~ stream FROM outbox.status(), pg_sleep(0.02);} x 20), join("\n", ('f') x 20),
	'and never shows the error of another stream with it');
ok(becomes(q{SELECT detail ~ '^stream FULL held 1 of at most 1 ' FROM outbox.health() WHERE reason = 'storage_nearly_full'}, 't'), 'the facts of a routed stream are known');

my $subjects = 'info: has a number of subjects that grows with the aggregates';
ok(findings($node, 'GOOD', 'warning: has no limit of age or size'), 'lint() checks a routed stream, by the template of its route');
ok(findings($node, 'OUTBOX', $subjects) && findings($node, 'SECRET', $subjects), 'and the others');
like(sql(q{SELECT remedy FROM outbox.lint() WHERE object = 'stream SECRET'}), qr/outbox\.route\(\)/, 'its remedy is to change the route');

ok(wait_until(60, sub { top('watcher') =~ /^(?=.*^FULL [^\n]* refusing +999\b)(?=.*^GOOD [^\n]* active +0\b)(?=.*^MISSING [^\n]* stream unavailable +1,000\b)/ms }),
	'outbox-top shows each stream') or diag(top('watcher'));
ok(becomes(q{SELECT string_agg(p, '') ~ 'SECRET(</?[a-z][^>]*>)*<b class="pill critical">refusing</b>' FROM outbox.report_html() p}, 't'), 'so does the report');
sql(q{REVOKE SELECT ON outbox.stream_status FROM pg_monitor});
like(top('watcher'), qr/^GOOD +0 +100 /m, 'without the right to the view, outbox-top still shows the counters');
sql(q{GRANT SELECT ON outbox.stream_status TO pg_monitor});

# ---------------------------------------------------------------- several relays

alter_system($node, 'outbox.workers = 2');
ok(becomes(q{SELECT count(*) FROM outbox.status() WHERE slots > 0 AND state = 'stream unavailable'}, 2), 'two relays');
ok(becomes($STATES, 'FULL refusing 999, GOOD active 0, MISSING stream unavailable 1000, OUTBOX active 0, SECRET refusing 1000'), 'their backlogs add up');
ok(becomes("SELECT count(*) $STREAM_ROWS", 3), 'and health() names each stream once');
alter_system($node, 'outbox.workers = 0');
ok(becomes(q{SELECT count(*) FROM outbox.stream_status WHERE state = 'not running'}, 5), 'without a relay, no stream keeps its old state');
alter_system($node, 'outbox.workers = 1');

# ---------------------------------------------------------------------- recovery

make_stream($nats, 'FULL', verb => 'UPDATE', subjects => ['full.>']);
ok(becomes($STATES, 'FULL active 0, GOOD active 0, MISSING stream unavailable 1000, OUTBOX active 0, SECRET refusing 1000'), 'one stream recovers by itself');
make_stream($nats, 'MISSING', subjects => ['missing.>']);
$nats->stop;
ok(becomes("SELECT string_agg(reason, ' ') $STREAM_ROWS", 'not_connected'), 'an outage of NATS is one row of health(), not one for each stream');
$nats->write_config(authorization => users(''));
$nats->restart;
ok(becomes($STATES, 'FULL active 0, GOOD active 0, MISSING active 0, OUTBOX active 0, SECRET active 0'), 'all recover');
ok(becomes('SELECT verdict FROM outbox.health()', 'ok'), 'and health() is ok');
is(join(' ', map { stored($nats, $_) } qw(FULL MISSING SECRET)), '1000 1000 1000', 'each stream has its events');
my @messages = $nats->dump('SECRET', 'secret.7');
is_deeply([ scalar(@messages), check_order($nats, undef, \@messages) ], [10], 'and an aggregate is in order');

sql(q{SELECT outbox.unroute(aggregate_type) FROM outbox.routes});
ok(becomes($STATES, 'OUTBOX active 0'), 'a stream leaves the view with its route');

check_no_crash($node);
done_testing();
