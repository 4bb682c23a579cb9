# Subscriptions that have the former default, skip, keep their order after an update, and after the restore of a dump.
# Each is named with the command that goes back. Dead letters that were skipped stay so.

use strict;
use warnings;

use OutboxHealth qw(remedy_statements);
use OutboxRelease;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $install = release_install('1.8.0');
my $nats = OutboxNats->start(max_payload => 4096);
my $node = new_cluster('main', nats => $nats, install_path => $install->{path}, extra => 'max_worker_processes = 24');
my $dump = PostgreSQL::Test::Utils::tempdir . '/dump';
my $policies = q{SELECT string_agg(durable || '=' || poison_policy, ' ' ORDER BY durable) FROM outbox.subscriptions};

# The messages are those of the update or of arm().
sub check_change
{
	my ($name, $messages) = @_;

	is(join(' ', $messages =~ /WARNING:  subscription (\S+) now has the poison_policy park/g),
		'OUTBOX/plain PARTS/split', "$name: names each subscription that now behaves differently, once");
	like($messages, qr/OUTBOX.plain now.*\nDETAIL: .*already parked: 1\b/, "$name: and what it had parked");
	is(sql($policies), 'blocking=block parking=park plain=park split=park split=park unordered=park',
		"$name: only skip is replaced");
	my @way_back = map { remedy_statements($_) } $messages =~ /HINT: (.*poison_policy.*)/g;
	is(sql(join('', 'BEGIN;', @way_back, $policies)) =~ s/^\n*//r,
		'blocking=block parking=park plain=skip split=skip split=skip unordered=park', "$name: the hints go back");
	return;
}

use_node($node, 'postgres');
sql(q{
	CREATE TABLE effects (n serial, event text);
	CREATE TABLE refused AS SELECT 'paid' AS event;
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
	BEGIN
		ASSERT m.event_type NOT IN (TABLE public.refused);
		INSERT INTO public.effects (event) VALUES (m.event_type);
	END $$;
	SELECT outbox.subscribe('OUTBOX', 'plain', 'public.handle', 'outbox.order.>', max_attempts => 1);
	SELECT outbox.subscribe_partitions('PARTS', 'split', 'public.handle', 2);
	SELECT outbox.subscribe('IDLE', d, 'public.handle', ordered => d <> 'unordered')
	FROM unnest('{blocking, parking, unordered}'::text[]) d;
	SELECT outbox.alter_subscription('IDLE', p || 'ing', poison_policy => p) FROM unnest('{block, park}'::text[]) p;
	SELECT outbox.enqueue('order', '1', 'paid', '{}');
	SELECT outbox.enqueue_text('file', '1', 'large', repeat('x', 9000)), outbox.enqueue('file', '1', 'second', '{}')});
wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.parked_messages');
wait_published($node, 'postgres', 2);
$node->command_ok([ 'pg_dump', '-f', $dump, 'postgres' ], 'the release is dumped');

$node->stop;
install_current($install);
$node->start;
check_change('the update', error_of('ALTER EXTENSION outbox UPDATE'));
sql(q{SELECT outbox.enqueue('order', '1', 'refunded', '{}'), outbox.enqueue('file', '1', 'third', '{}')});
ok(wait_for_query($node, 'postgres', 'SELECT count(*) = 2 FROM outbox.parked_messages'),
	'a message that was parked before holds its aggregate');
sql(q{DELETE FROM refused; SELECT outbox.retry_parked('OUTBOX', 'plain')});
ok(wait_for_query($node, 'postgres', q{SELECT string_agg(event, ' ' ORDER BY n) = 'paid refunded' FROM effects}),
	'and a retry keeps the order');
ok(wait_published($node, 'postgres', 4), 'an aggregate that has passed its dead letter goes on');
like(error_of('SELECT outbox.redrive()'), qr/ERROR: .*overtaken/, 'and that is not sent after them by accident');

sql(q{SELECT outbox.alter_subscription('OUTBOX', 'plain', poison_policy => 'skip'), outbox.disarm()});
is(error_of('SELECT outbox.arm()'), '', 'arm() leaves a skip of this version alone');
like(sql($policies), qr/plain=skip/, 'so it stays');

sql('SELECT outbox.disarm(); CREATE DATABASE restored');
use_node($node, 'restored');
sql("\\i $dump");
check_change('arm() after a restore', error_of('SELECT outbox.arm()'));

check_no_crash($node);
done_testing();
