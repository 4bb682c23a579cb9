# outbox.handled_by() tells readers and operators what each consumer has done with an event, without reading the whole inbox.
use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'outbox.retry_max_delay = 200ms');
my $db = 'postgres';
use_node($node, $db);
my $event = q{'0190f5fe-0000-7000-8000-00000000000a'};
my $states = "SELECT string_agg(consumer || ' ' || state, ', ' ORDER BY consumer) FROM outbox.handled_by($event)";

sub becomes
{
	my ($expected, $name) = @_;

	return ok(wait_for_query($node, $db, $states, expected => $expected, timeout => 30), $name) || diag(sql($states));
}

sql(<<'SQL');
CREATE ROLE reader; CREATE ROLE operator; CREATE ROLE monitor; CREATE ROLE service;
SELECT outbox.grant_reader('reader'), outbox.grant_operator('operator'), outbox.grant_monitor('monitor'), outbox.grant_consumer('service');
CREATE FUNCTION works(m outbox.message) RETURNS void LANGUAGE sql AS '';
CREATE FUNCTION fails(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN RAISE 'not today'; END $$;
SELECT outbox.subscribe('OUTBOX', 'a', 'public.works'), outbox.subscribe('OUTBOX', 'b', 'public.fails', max_attempts => 1),
	outbox.subscribe('OUTBOX', 'c', 'public.fails', max_attempts => 1);
SELECT outbox.alter_subscription('OUTBOX', 'c', inbox => 'shared');
SQL

is(sql($states), '', 'nobody has an unknown event');
sql("SELECT outbox.enqueue('order', '1', 'placed', '{}', event_id => $event), outbox.inbox_accept('app', $event), outbox.inbox_accept('other', gen_random_uuid())");
becomes('OUTBOX/a accepted, OUTBOX/b parked, app accepted, shared parked', 'programs and subscriptions are listed, each once');
is(sql("SELECT count(*) FROM outbox.handled_by($event) h JOIN outbox.parked_messages p ON p.id = h.parked_id AND p.parked_at = h.since"), 2, 'a parked message has its id and time');
is(sql("SELECT count(*) FROM outbox.handled_by($event) h JOIN outbox.inbox i USING (consumer) WHERE h.state = 'accepted' AND h.since = i.accepted_at"), 2, 'an accepted one has its time');

is(sql("SET ROLE $_; SELECT count(*) FROM outbox.handled_by($event)"), 4, "the $_ may ask") foreach qw(reader operator);
like(($node->psql($db, "SET ROLE $_; $states"))[2], qr/permission denied/, "the $_ may not") foreach qw(monitor service);

sql(q{SELECT outbox.alter_subscription('OUTBOX', 'b', inbox => 'renamed')});
becomes('OUTBOX/a accepted, app accepted, renamed parked, shared parked', 'a parked message follows its subscription to another inbox');
sql(q{SELECT outbox.discard_parked('OUTBOX', 'b')});
becomes('OUTBOX/a accepted, OUTBOX/b discarded, app accepted, renamed discarded, shared parked', 'a discarded message is not called accepted');
sql(q{SELECT outbox.alter_subscription('OUTBOX', 'c', handler => 'public.works'), outbox.retry_parked('OUTBOX', 'c')});
becomes('OUTBOX/a accepted, OUTBOX/b discarded, app accepted, renamed discarded, shared accepted', 'a retried one is');

is(sql('SELECT outbox.inbox_sweep(0, 1); SELECT count(*) FROM outbox.discarded_message'), "0\n1", 'a discard is remembered');
sql(q{UPDATE outbox.discarded_message SET accepted_at = accepted_at - interval '31 days'; SELECT outbox.inbox_sweep(0, 1)});
is(sql('SELECT count(*) FROM outbox.discarded_message'), 0, 'for as long as the inbox remembers its event');

sql(q{SELECT outbox.alter_subscription('OUTBOX', 'b', poison_policy => 'block')});
my $blocked = sql(q{SELECT outbox.enqueue('order', '2', 'placed', '{}')});
my $since = "SELECT since FROM outbox.handled_by('$blocked') WHERE state = 'waiting'";
wait_for_query($node, $db, "SELECT EXISTS ($since)") or die 'the message does not wait';
my ($first, $attempts) = split(/\|/, sql("SELECT ($since), attempts FROM outbox.parked_message"));
wait_for_query($node, $db, "SELECT attempts > $attempts FROM outbox.parked_message") or die 'the message is not retried';
is(sql($since), $first, 'a further attempt does not change since when a message waits');

sql(q{INSERT INTO outbox.inbox (consumer, event_id) SELECT 'many' || i % 3, gen_random_uuid() FROM generate_series(1, 50000) i; ANALYZE outbox.inbox});
my ($plan) = sql("SELECT count(*) FROM outbox.handled_by($event); SELECT count(*) FROM outbox.handled_by($event); EXPLAIN (ANALYZE, BUFFERS) SELECT * FROM outbox.handled_by($event)") =~ /Buffers: (.*)/;
my $pages = 0;
$pages += $_ foreach $plan =~ /(?:hit|read)=(\d+)/g;
cmp_ok($pages, '<', 200, 'a few pages are read for each consumer, whatever the size of the inbox');

check_no_crash($node);
done_testing();
