# What the relay knows of its stream and account, and how health() shows it: the
# first cause stays until it is gone, and storage is reported before it is full.

use strict;
use warnings;

use OutboxHealth;
use OutboxLife;
use OutboxStreams;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start(config => <<'CONF');
accounts {
	FREE { jetstream: enabled, users: [ { user: free, password: p }, { user: blind, password: p, permissions: { publish: "quiet.>" } } ] }
	HOSTED { jetstream: { max_file: 1000000, max_mem: 0, max_bytes_required: true }, users: [ { user: hosted, password: p } ] }
	SMALL { jetstream: { max_file: 200000, max_mem: 0 }, users: [ { user: small, password: p } ] }
}
CONF

# Returns the setting for that user, who also makes the test's own requests from here on.
sub login
{
	@$nats{qw(user password)} = (shift, 'p');
	return "outbox.nats_url = '" . $nats->url . "'";
}

my $node = new_cluster('main', extra => login('hosted') . "\n${QUICK_RETRIES}outbox.ack_timeout = 500ms");
create_health_waits($node, $db);

sub failures { return $node->safe_psql($db, 'SELECT coalesce(sum(count), 0) FROM outbox.stat_errors') }

# --- an account that requires max_bytes
my $cause = 'max bytes set \(10113\); set "max_bytes" in outbox.stream_config';
reason('critical', 'stream_trouble', $cause);
burst($node, $db, 'hosted', 1);
ok(wait_until(60, sub { failures() >= 3 }), 'an event fails again and again');
like($node->safe_psql($db, q{SELECT detail FROM outbox.health() WHERE reason = 'stream_trouble'}), qr/$cause/, '... and health() still has the cause');
like(remedy('stream_trouble'), qr/outbox\.stream_config/, '... with the setting in its remedy');
like($node->safe_psql($db, 'SELECT outbox.named_stream_remedy(stream, state, last_error) FROM outbox.status()'),
	qr/outbox\.stream_config or in the route/, '... which a routed stream gets for this error too');
alter_system($node, q{outbox.stream_config = '{"max_bytes": 900000}'});
ok(wait_published($node, $db, 1), 'the setting mends it, although three replicas would not fit');
healthy('max_bytes is set');

# --- a stream that acknowledges nothing
my $free = login('free');
my @quiet = (subjects => ['quiet.>'], duplicate_window => 100e6);
make_stream($nats, 'QUIET', @quiet, no_ack => \1);
use_stream($node, 'QUIET', $free, q{outbox.stream_config = ''});
give_up_stream($node, 'OUTBOX');
reason('critical', 'stream_trouble', 'has "no_ack" set');
like(remedy('stream_trouble'), qr/^Set "no_ack" to false/, 'the remedy names no_ack');
burst($node, $db, 'quiet', 5);
ok(never_within(1, sub { stored($nats, 'QUIET') > 0 }), 'nothing is sent to it');
make_stream($nats, 'QUIET', @quiet, verb => 'UPDATE');
ok(wait_published($node, $db, 6), 'publishing goes on when no_ack is gone');
healthy('no_ack is gone');

make_stream($nats, 'QUIET', @quiet, verb => 'UPDATE', no_ack => \1);
# So many unanswered events also open the circuit, whose probe then can't be sent.
burst($node, $db, 'quiet', 20);
reason('critical', 'stream_trouble', 'has "no_ack" set');
ok(wait_for_query($node, $db, 'SELECT in_flight = 0 FROM outbox.status()'), 'no_ack is found when it is set later');

my $pid = relay_pid($node, $db);
sub ticks { my @stat = split(' ', slurp_file("/proc/$pid/stat") =~ s/.*\) //r); return $stat[11] + $stat[12] }
my ($copies, $ticks) = (stored($nats, 'QUIET'), ticks());
ok(never_within(2, sub { ticks() > $ticks + 30 }), '... the relay waits without using the CPU');
is(stored($nats, 'QUIET'), $copies, '... and no more copies are stored');
make_stream($nats, 'QUIET', @quiet, verb => 'UPDATE');
ok(wait_published($node, $db, 26), 'publishing goes on again');

# --- a user who may only publish
alter_system($node, login('blind'));
ok(findings($node, 'QUIET', 'warning: takes events, but JetStream\'s API does not show it'), 'lint() reports a stream that the user may not look up');
burst($node, $db, 'blind', 1);
ok(wait_published($node, $db, 27), '... events flow');
healthy('events flow');

# --- storage
sub fill { return $node->safe_psql($db, "SELECT count(outbox.enqueue_text('fill', i::text, 'e', repeat('x', 10000))) FROM generate_series(1, $_[0]) i") }

use_stream($node, 'SMALL', login('small'));
give_up_stream($node, 'QUIET');
ok(wait_stream($node, 'SMALL', 'active'), 'an account with 200 kB');
fill(10);
ok(wait_for_query($node, $db, 'SELECT account_bytes > 100000 FROM outbox.stream_facts()'), 'half of it is used');
healthy('half full');
fill(7);
reason('warning', 'storage_nearly_full', 'the account of stream SMALL used 17\d{4} of its 200000 bytes');
ok(wait_for_query($node, $db, q{SELECT count(*) FROM outbox.events WHERE publish_state <> 'published'}, expected => 0), '... before anything is refused');
ask($nats, 'STREAM.PURGE.SMALL');
$node->reload;
healthy('purged');

make_stream($nats, 'SMALL', verb => 'UPDATE', subjects => ['small.>'], max_msgs => 5, discard => 'new');
fill(4);
reason('warning', 'storage_nearly_full', 'stream SMALL held 4 of at most 5 messages');
fill(2);
ok(wait_until(60, sub { remedy('events_retried') =~ /raise its limits/ }), 'a refused event has the remedy for that');

check_no_crash($node);
done_testing();
