# Only the sidecar with the lease publishes, and the next one learns from the source where and how to go on.

use strict;
use warnings;

use OutboxBridge;
use OutboxCheapRead;
use OutboxClock;
use OutboxHealth;
use OutboxProxy;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $way = OutboxProxy->start(target => $nats->port);
my $source = new_source('source');
my $second = new_cluster('second', nats => $nats);
local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = new_clock();
my $first = new_cluster('first', nats => $way, extra => "outbox.max_payload = 2000\noutbox.max_attempts = 1");

sub on { return $_[0]->safe_psql('postgres', $_[1]) }
sub has_state { return wait_bridge($_[0], 'postgres', "state = '$_[1]'") }

sub stream
{
	return join(' ', map { attribute($_, 'type') } $nats->dump($_[0] // 'OUTBOX'));
}

sub put_of
{
	return source_sql($source, 'app', "SELECT outbox.enqueue_text('$_[0]', '1', '$_[0]', repeat('x', $_[1]))");
}

note_cheap_pages($source);
bridge_to($first, 'postgres', $source);
on($first, q{SELECT outbox.route('invoice', 'BILLING'), outbox.pause('paused')});
put($source, 1, 'a');
put_of('large', 3000);
put_of('paused', 1);
my $cancelled = put($source, 2, 'cancelled', q{, not_before => now() + interval '1 day'});
wait_logged($first, 'postgres', 'a large paused cancelled') or die 'not read';
wait_for_query($first, 'postgres', 'SELECT count(*) = 1 FROM outbox.dead_letters') or die 'no dead letter';
on($first, "SELECT outbox.discard('test', '$cancelled')");
ok(wait_bridge($first, 'postgres', 'saved') && wait_finished($source, 2), 'the source knows what is finished');
my $dead = q{SELECT position, last_error, failed_at, attempts FROM outbox.dead_letters};
my $dead_letter = on($first, $dead);

bridge_to($second, 'postgres', $source);
create_health_waits($second, 'postgres');
reason('warning', 'sidecar_spare', 'another sidecar');
is(logged($second, 'postgres'), '', 'a spare reads nothing');

# A clean stop, while an acknowledgement is on its way
$way->mode('delay', delay_ms => 100);
reads_cheaply($source, 'before a clean stop');
put($source, 1, 'flying');
wait_for_query($first, 'postgres', 'SELECT in_flight + published = 2 FROM outbox.status()') or die 'not sent';
my $own = source_sql($source, 'owner', 'SELECT sidecar FROM outbox.source_receipt ORDER BY id DESC LIMIT 1');
$first->stop;
is(source_sql($source, 'owner',
		"SELECT claim = 0 OR sidecar <> '$own' FROM outbox.source_receipt ORDER BY id DESC LIMIT 1"),
	't', 'a sidecar that stops gives its lease back');
$way->mode('forward');
put_of('invoice', 1);
ok(wait_logged($second, 'postgres', 'large paused invoice'), 'the next one reads only what is unfinished');
ok(wait_finished($source, 2), 'and publishes');
is(stream(), 'a flying', 'it keeps the pause, and does not send the dead letter');
is(stream('BILLING'), 'invoice', 'it takes the route');
is(attribute(($nats->dump('BILLING'))[0], 'source'), '/outbox/shop', 'ce-source names the source');
is(on($second, $dead), $dead_letter, 'the dead letter has its position and its error');
on($second, 'SELECT outbox.redrive()');
ok(wait_finished($source, 1), 'and can be redriven');
on($second, q{SELECT outbox.resume('paused')});
wait_finished($source) or die 'not finished';

$first->start;
ok(wait_logged($first, 'postgres', 'a cancelled flying'), 'a former sidecar drops its unfinished events');
is(on($first, 'SELECT count(*) FROM outbox.pauses'), 0, 'and its outdated pause');
reads_cheaply($source, 'the successor');
$second->stop;
has_state($first, 'active') or die 'no takeover';

# The lease ends by itself, because the bridge's worker stands still.
reads_cheaply($source, 'before the lease runs out');
put($source, 3, 'due', q{, not_before => now() + interval '1 h'});
wait_logged($first, 'postgres', 'a cancelled flying due') or die 'not read';
source_sql($source, 'owner', q{BEGIN; LOCK outbox.source_version; PREPARE TRANSACTION 'still'});
wait_for_query($source, 'shop', 'SELECT count(*) > 0 FROM pg_locks WHERE NOT granted') or die 'it does not ask';
my $worker = on($first, q{SELECT pid FROM pg_stat_activity WHERE backend_type = 'outbox bridge'});
kill('STOP', $worker);
source_sql($source, 'owner', q{COMMIT PREPARED 'still'});
pass_time(3700);
wait_for_query($first, 'postgres',
	q{SELECT state = 'active' AND (oldest_pending_age > '0' OR backlog = 0) FROM outbox.status()});
ok(never_within(1, sub { stream() =~ /due/ }), 'nothing is published once the lease has run out');
kill('CONT', $worker);
ok(wait_finished($source), 'until it is renewed');

# No NATS. Meanwhile the source forgets which positions are used, as in a restore.
$second->start;
has_state($second, 'waiting') or die 'no spare';
on($first, q{SELECT setval('outbox.position', 1000000), outbox.enqueue('order', '1', 'high', '{}')});
wait_published($first, 'postgres') or die 'not published';
source_sql(
	$source, 'owner', q{
	CREATE FUNCTION forget() RETURNS trigger LANGUAGE plpgsql
	AS $$ BEGIN NEW.reserved := CASE WHEN NEW.claim = 1 THEN 1 ELSE NEW.reserved END; RETURN NEW; END $$;
	CREATE TRIGGER forget BEFORE INSERT ON outbox.source_receipt FOR EACH ROW EXECUTE FUNCTION forget()});
during_cheap_read($source, 'NATS is lost', sub { $way->mode('cut') });
put($source, 1, 'b');
ok(wait_finished($source) && has_state($first, 'waiting'), 'a sidecar without NATS yields');
is(stream(), 'a flying large paused due high b', 'the stream has each event once');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'with a rising ce-sequence');
source_sql($source, 'owner', 'DROP FUNCTION forget CASCADE');

# An invalid setting
$second->stop;
$way->mode('forward');
$first->append_conf('postgresql.conf', "outbox.stream_config = '{bad'");
$first->restart;
has_state($first, 'active') or die 'no takeover';
$second->start;
ok(has_state($second, 'active'), 'a sidecar with an invalid setting yields');
$first->stop;

# A stream is lost between two sidecars.
on($second, 'DROP EXTENSION outbox CASCADE');
$nats->tool('delete', 'OUTBOX');
on($second, 'CREATE EXTENSION outbox');
bridge_to($second, 'postgres', $source);
put($source, 1, 'c');
reason('critical', 'stream_lost_events', 'OUTBOX');
on($second, 'SELECT outbox.verify(repair => true)');
like(remedy('stream_lost_events'), qr/source_resend/, 'a repair from a part of the events does not end the alarm');
like(remedy('stream_lost_events'), qr/rebuild/i, 'the remedy says what a resend does to read models');
wait_bridge($second, 'postgres', 'saved') or die 'not saved';
like(($source->psql('shop', 'SELECT outbox.source_resend()'))[2], qr/Stop all/, 'nothing is resent beside a sidecar');
$second->stop;
source_sql($source, 'owner', 'SELECT outbox.source_resend()');
$second->start;
ok(wait_bridge($second, 'postgres', q{last_error ~ 'only a part'}), 'nor to one that has the later events');
on($second, 'DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
bridge_to($second, 'postgres', $source);
ok(wait_logged($second, 'postgres', 'a large paused flying invoice due b c'),
	'source_resend() gives all but the discarded events again');
is(on($second, 'SELECT stream FROM outbox.stream_losses'), 'OUTBOX', 'the alarm outlasts the sidecar');

source_sql($source, 'owner',
	'BEGIN; LOCK outbox.source_state; UPDATE outbox.source_state SET id = gen_random_uuid(); COMMIT');
ok(wait_bridge($second, 'postgres', q{last_error ~ 'another source'}), 'the sidecar of another source is refused');

check_no_crash($_) foreach $first, $second;
done_testing();
