# The source says whether its events are published, and a sidecar prunes the source's inbox.
use strict;
use warnings;

use OutboxBridge;
use OutboxPsql;
use OutboxSource;
use OutboxTest;
use Sys::Hostname;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, allows_streaming => 1,
	initdb => [ '--encoding=UTF8', '--locale=C' ], extra => 'max_prepared_transactions = 2');
add_source($node);
$node->safe_psql('shop', 'CREATE ROLE watcher LOGIN');

sub owner { return source_sql($node, 'owner', $_[0]) }
sub health { return source_sql($node, 'watcher', 'SELECT verdict, reason, detail FROM outbox.health()') }

sub last_read
{
	my ($when) = @_;

	return owner("UPDATE outbox.source_receipt SET at = now() + interval '$when'");
}

owner(q{SELECT outbox.grant_monitor('watcher')});
like(($node->psql('shop', 'SELECT outbox.health()', extra_params => [ '-U', 'app' ]))[2], qr/permission denied/, 'it takes a monitor');
like(health(), qr/^warning\|no_sidecar\|/, 'a new source is not ok without a sidecar');

source_sql($node, 'app', q{SELECT outbox.inbox_accept(c, gen_random_uuid()) FROM unnest('{old, new}'::text[]) c});
owner(q{UPDATE outbox.inbox SET accepted_at = now() - interval '31 days' WHERE consumer = 'old'});
like(health(), qr/^warning\|no_sidecar\|/, 'nor is one that only uses its inbox');
is(owner('SELECT outbox.inbox_prune(); SELECT consumer FROM outbox.inbox'), "1\nnew",
	'its owner can prune the inbox without a sidecar');
owner(q{SELECT outbox.inbox_forget('new')});

put($node, 1, $_) foreach qw(a b);
like(health(), qr/^critical\|sidecar_silent\|.*unread events: 2, since/, 'events that nobody has read are critical');

owner(q{SELECT outbox.inbox_accept(c, gen_random_uuid()) FROM unnest('{old, new}'::text[]) c;
	UPDATE outbox.inbox SET accepted_at = now() - interval '31 days' WHERE consumer = 'old'});
owner(q{BEGIN; LOCK outbox.inbox; PREPARE TRANSACTION 'inbox'});
bridge_to($node, 'postgres', $node);
wait_for_query($node, 'postgres', q{SELECT progress->'sweep'->>'pruned' IS NOT NULL FROM outbox.bridge_source});
put($node, 1, 'c');
ok(wait_logged($node, 'postgres', 'a b c'), 'a locked inbox does not hold up events');
owner(q{COMMIT PREPARED 'inbox'});
ok(wait_for_query($node, 'shop', q{SELECT string_agg(consumer, ' ') FROM outbox.inbox}, expected => 'new'),
	'the sidecar prunes the inbox');
ok(wait_until(60, sub { health() eq 'ok||' }), 'all is published');

$nats->stop;
put($node, 1, 'stuck');
ok(wait_until(60, sub { health() =~ /^critical\|not_connected\|.*unpublished events: 1; unread events: 0/ }),
	'the source says that an event is not published, and why') or diag(health());
like(health(), qr/the sidecar \([^)]* on host \Q${\ hostname()}\E\)/, 'and where the sidecar runs');
$nats->restart;
ok(wait_until(60, sub { health() eq 'ok||' }), 'and when that is over') or diag(health());

$node->safe_psql('postgres', 'SELECT outbox.unbridge()');
wait_for_query($node, 'shop', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar' OR backend_type = 'outbox bridge'});
last_read('-2 min');
like(health(), qr/^critical\|sidecar_silent\|.*unread events: 0$/, 'silence is critical, also while nothing waits');
put($node, 1, 'd');
last_read('1 day');
like(health(), qr/^critical\|sidecar_silent\|.*unread events: 1,/, 'a time in the future is no sign of life');
last_read('0');
like(health(), qr/^ok\|\|unpublished events: 1;/, 'a new event may wait');
foreach my $change ('DISABLE TRIGGER USER', 'OWNER TO app')
{
	like($node->safe_psql('shop', qq{
		BEGIN; CREATE TABLE messages (aggregatetype text, aggregateid text, type text, payload text);
		SELECT outbox.adopt('messages', 'debezium'); ALTER TABLE messages $change;
		SELECT verdict FROM outbox.health(); ROLLBACK}),
		qr/\A0\n(?:critical|warning)\z/, "no row says ok after an adopted table's $change");
}
owner(q{UPDATE outbox.source_event SET created_at = now() - interval '2 min'});
like(health(), qr/^warning\|source_late\|.*unread events: 1,/, 'but not for long');

owner(q{BEGIN; LOCK outbox.source_event; PREPARE TRANSACTION 'events'});
like(health(), qr/^critical\|tables_locked\|/, 'a locked table gives a verdict');
owner(q{ROLLBACK PREPARED 'events'});

like(($node->psql('shop', q{
	BEGIN; ALTER TABLE outbox.source_gap RENAME TO gone; SELECT * FROM outbox.health(); ROLLBACK}))[1],
	qr/^critical\|check_failed\|.*source_gap/, 'and so does an error');
like(($node->psql('shop', q{
	BEGIN; REVOKE SELECT ON pg_inherits FROM PUBLIC; SELECT * FROM outbox.health(); ROLLBACK}))[1],
	qr/^critical\|check_failed\|.*pg_inherits/, 'also a privilege that the owner lacks');

sub require_standbys
{
	my ($names, $commit) = @_;

	$node->append_conf('postgresql.conf', "synchronous_commit = $commit\nsynchronous_standby_names = '$names'");
	$node->reload;
	wait_for_query($node, 'shop', 'SHOW synchronous_standby_names', expected => $names) or die 'not reloaded';
	return;
}

sub remedy { return source_sql($node, 'watcher', 'SELECT remedy FROM outbox.health()') }

last_read('-13 s');
require_standbys('east', 'on');
like(health(), qr/^critical\|standby_absent\|.*east/, 'an absent standby is named, and not the sidecar');
like(remedy(), qr/Do not cancel/, 'with a warning');
require_standbys('north', 'local');
like(health(), qr/^critical\|standby_absent\|/, 'also if only the sidecar waits for it');
last_read('-2 min');

# To the owner, who sees only its name, this connection looks like a replica.
my $replica = $node->background_psql('shop', replication => 'database');
$replica->query_safe(q{SET application_name = 'West 1'});
foreach my $names ('west', 'ANY 2 (east, "West 1")')
{
	require_standbys($names, 'on');
	like(health(), qr/^critical\|standby_absent\|/, "that replica does not satisfy $names");
}
foreach my $names ('*', 'east,"west 1"', 'FIRST 1 ("West 1", east)')
{
	require_standbys($names, 'on');
	like(health(), qr/^critical\|sidecar_silent\|/, "it may satisfy $names");
}
like(remedy(), qr/standby/, 'so the standby is only a possible cause');
foreach my $view (qw(pg_stat_activity pg_stat_replication))
{
	like(($node->psql('shop', "BEGIN; REVOKE SELECT ON $view FROM PUBLIC; SELECT * FROM outbox.health(); ROLLBACK"))[1],
		qr/^critical\|sidecar_silent\|/, "health() answers without $view");
}
$replica->quit;

# ------------------------------------------- a handler that waits for the standby

sub remedy_of { return source_sql($node, 'watcher', "SELECT remedy FROM outbox.health() WHERE reason = '$_[0]'") }

require_standbys('', 'on');
owner('CREATE TABLE effects (n integer); GRANT INSERT ON effects TO app');
source_sql($node, 'app', q{SELECT outbox.subscribe_queue('OUTBOX', 'billing');
	SELECT outbox.put_message('billing', 'order', '1', 'placed', '{}')});
my $event = source_sql($node, 'app', q{SELECT event_id FROM outbox.receive('billing')});
owner(q{UPDATE outbox.queued_message SET due_at = now() - interval '1 hour';
	UPDATE outbox.queue SET received_at = now() - interval '1 hour'});
like(remedy_of($_), qr/copy.*detach/, "$_: a copy must be detached before anything starts")
  foreach qw(sidecar_silent queue_not_filled queue_unattended);

require_standbys('east', 'on');
# Commits wait only when the checkpointer has read the setting.
$node->safe_psql('shop', 'CHECKPOINT');
my $handler = OutboxPsql::session($node, user => 'app', database => 'shop');
$handler->start(qq{DO \$\$ BEGIN
	PERFORM outbox.take('billing', '$event'); INSERT INTO effects VALUES (1);
	END \$\$});
wait_for_query($node, 'shop', q{SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'
	AND query ~ 'effects'});
like(health(), qr/\Acritical\|standby_absent\|/, 'the standby comes before the findings of queues');
like(remedy(), qr/\A[^\n]*do not restart the primary/i, 'its remedy also warns of a restart');
like(remedy_of('subscription_stopped'), qr/\AResolve standby_absent first/,
	'nobody is told to end a committing handler before the standby is back');

# The owner cannot see that a standby which is connected confirms nothing.
$replica = $node->background_psql('shop', replication => 'database');
$replica->query_safe(q{SET application_name = 'east'});
unlike(health(), qr/standby_absent/, 'a standby that hangs is not noticed');
like(remedy_of('subscription_stopped'), qr/\ADo not end a session .* standby.*terminate/, 'so that remedy warns first');
foreach my $lock (qw(source_event queue_room))
{
	my $locker = $node->background_psql('shop');

	$locker->query_safe("BEGIN; LOCK outbox.$lock");
	like(remedy_of('tables_locked'), qr/\ADo not end a session .* standby/, "and so does that for a lock of $lock");
	$locker->quit;
}
$replica->quit;

unlike($node->safe_psql('shop', q{
	BEGIN; GRANT pg_read_all_stats TO owner;
	CREATE OR REPLACE FUNCTION outbox.lag_limit() RETURNS interval RETURN interval '0';
	SELECT remedy FROM outbox.health(); ROLLBACK}),
	qr/terminate/, 'with pg_read_all_stats, a handler that commits is not said to hang');
require_standbys('', 'on');
is(($handler->finish)[1] . owner('SELECT count(*) FROM effects'), 1, 'it commits once nothing waits for the standby');

$node->set_standby_mode;
$node->restart;
like(health(), qr/^warning\|standby\|/, 'a standby does not judge by its copy of the receipts');

check_no_crash($node);
done_testing();
