# What a sidecar refuses: events, which become dead letters, and callers.

use strict;
use warnings;

use OutboxBridge;
use OutboxHealth qw(remedy_statements);
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.max_payload = 2000\noutbox.max_attempts = 1\nlog_statement = none\n");
add_source($node);
bridge_to($node, 'postgres', $node, '0');

sub states
{
	my ($aggregate, $expected, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(
		wait_for_query(
			$node, 'postgres', "SELECT string_agg(publish_state, ' ' ORDER BY position) FROM outbox.events WHERE aggregate_id = '$aggregate'",
			expected => $expected),
		$name);
}

my $used = put($node, 'original', 'original');
states('original', 'published', 'an event is published');
ok(wait_source($node, ''), 'and its id is free again on the source');

# The source keeps nothing that is finished, so it trims all the time.
source_sql($node, 'app', q{
	SELECT outbox.enqueue_text('order', '42', 'paid', repeat('x', 3000));
	SELECT outbox.enqueue('order', '42', 'refunded', '{}'), outbox.enqueue('order', '43', 'paid', '{}')});
states('43', 'published', 'other aggregates pass a dead letter');
states('42', 'failed pending', 'but by default its own waits');
ok(wait_source($node, 'paid refunded'), 'and the source keeps both events');
my $head = $node->safe_psql('postgres', 'SELECT event_id FROM outbox.dead_letters');
my $finding = q{FROM outbox.health() WHERE reason = 'aggregates_blocked'};
ok(wait_for_query($node, 'shop', "SELECT detail ~ 'order 42 waits for event $head' $finding"),
	"the source's health() names the aggregate and the event");
my ($redrive) = grep { /redrive/ } remedy_statements($node->safe_psql('shop', "SELECT remedy $finding"));
$node->safe_psql('postgres', $redrive);
states('42', 'published published', 'and the command that frees it on the sidecar');
is(join(' ', map { $_->{headers}{'ce-type'} } $nats->dump('OUTBOX', 'outbox.order.42.>')), 'paid refunded', 'in order');
ok(wait_source($node, ''), 'then the source removes them');

my %after = (skip => 'published', block => 'pending', park => 'failed');
foreach my $policy (qw(skip block park))
{
	$node->safe_psql('postgres', "ALTER SYSTEM SET outbox.poison_policy = $policy");
	$node->restart;
	source_sql(
		$node, 'app', qq{
		SELECT outbox.enqueue_text('order', 'large $policy', 'large', repeat('x', 3000));
		SELECT outbox.enqueue('order', 'reused $policy', 'reused', '{}', event_id => '$used');
		SELECT outbox.enqueue('order', kind || ' $policy', 'next', '{}') FROM unnest('{large, reused}'::text[]) kind});
	states("$_ $policy", "failed $after{$policy}", "$policy: a $_ event is a dead letter") foreach qw(large reused);
	ok(wait_source($node, $policy eq 'skip' ? 'large reused' : 'large reused next next'), 'the source keeps what is not published');
	like($node->safe_psql('postgres', 'SELECT last_error FROM outbox.dead_letters ORDER BY position'), qr/too large.*$used/s, 'the errors say why');
	$node->safe_psql('postgres', 'SELECT outbox.redrive()');
	states("$_ $policy", 'published published', "redrive() sends the $_ event") foreach qw(large reused);
	ok(wait_source($node, ''), 'then the source removes them');
}

# Rows that enqueue() would not have written
$node->safe_psql('postgres', 'ALTER SYSTEM SET outbox.poison_policy = skip');
$node->restart;
source_sql(
	$node, 'owner', q{
	BEGIN;
	SELECT outbox.enqueue('order', 'bad', type, '{}') FROM unnest('{subject, json, time, name, good}'::text[]) type;
	UPDATE outbox.source_event SET subject = E'a\r\nPUB b' WHERE event_type = 'subject';
	UPDATE outbox.source_event SET payload = '[' WHERE event_type = 'json';
	UPDATE outbox.source_event SET created_at = '10001-01-01' WHERE event_type = 'time';
	UPDATE outbox.source_event SET event_type = repeat('é', 300) WHERE event_type = 'name';
	COMMIT});
states('bad', 'failed failed failed failed published', 'under skip, malformed events stop nothing');
is($node->safe_psql('postgres', 'SELECT outbox.redrive()'), 4, 'they are redriven');
states('bad', 'failed failed failed failed published', 'and refused again');

wait_bridge($node, 'postgres', 'saved') or die 'not saved';
$node->safe_psql('postgres', 'SELECT outbox.unbridge()');
bridge_to($node, 'postgres', $node, '0');
put($node, 'last', 'last');
states('last', 'published', 'a new bridge goes on');
states('bad', 'failed failed failed failed published', 'its reread does not log them twice');
$node->safe_psql('postgres', q{SELECT outbox.discard('malformed', aggregate_id => 'bad')});
ok(wait_source($node, 'time'), 'discarded ones leave the source when they are old enough');

# A handler enqueues its event again, after a restore or a rewind.
sub repeat
{
	my ($aggregate, $payload) = @_;

	return source_sql($node, 'app',
		"SELECT outbox.enqueue('order', '$aggregate', 'derived', $payload, event_id => md5('$aggregate')::uuid)");
}

repeat('repeated', q{'{"invoice": 1}'});
wait_source($node, 'time');
repeat('repeated', q{'{"invoice": 2}'});
states('repeated', 'published failed', 'a repetition with another payload is a dead letter');
my $remedy = $node->safe_psql('postgres', q{SELECT remedy FROM outbox.health() WHERE reason = 'dead_letters'});
$node->safe_psql('postgres', (grep { /discard|redrive/ } remedy_statements($remedy))[0]);
ok(wait_source($node, 'time'), "the remedy's first step finishes it");
states('repeated', 'published failed', 'and does not publish it under its new id');

repeat('discarded', q{to_jsonb(repeat('x', 3000))});
states('discarded', 'failed', 'an event is too large');
$node->safe_psql('postgres', q{SELECT outbox.discard('too large', aggregate_id => 'discarded')});
wait_source($node, 'time');
repeat('discarded', q{to_jsonb(repeat('x', 3000))});
states('discarded', 'failed failed', 'its discard does not take a repetition along');
$node->safe_psql('postgres', q{SELECT outbox.discard('too large', aggregate_id => 'discarded')});

# A new sidecar cannot see that an id was used before.
put($node, 'again', 'again', ", event_id => '$used'");
states('again', 'failed', 'an id is used again');
wait_bridge($node, 'postgres', 'saved') or die 'not saved';
like($node->safe_psql('postgres', q{
	SELECT col_description(attrelid, attnum) FROM outbox.dead_letters, pg_attribute
	WHERE may_be_delivered AND attrelid = 'outbox.dead_letters'::regclass AND attname = 'may_be_delivered'}),
	qr/sidecar/, 'another sidecar may have sent it, as the reference says');
my $substitute = $node->safe_psql('postgres', 'SELECT event_id FROM outbox.dead_letters');
$node->safe_psql('postgres', 'DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
bridge_to($node, 'postgres', $node, '0');
ok(wait_for_query($node, 'postgres', 'SELECT event_id FROM outbox.dead_letters', expected => $substitute),
	'its dead letter keeps the new id on the next sidecar');

# Another source, in another encoding
$node->safe_psql('postgres', q{CREATE DATABASE latin OWNER owner ENCODING LATIN1 LOCALE 'C' TEMPLATE template0});
$node->safe_psql('postgres', sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($node, 'sidecar', 'latin')));
ok(wait_bridge($node, 'postgres', q{last_error ~ 'Run outbox-source.sql'}), 'a missing kit is named');
run_kit($node, 'latin');
ok(wait_bridge($node, 'postgres', q{last_error ~ 'grant_bridge[(]''sidecar''[)]'}), 'and so is a missing grant');
source_sql($node, 'owner', q{SELECT outbox.grant_bridge('sidecar'), outbox.enqueue_text('order', chr(233), 'latin', chr(252))}, 'latin');
$node->safe_psql('postgres', sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($node, 'sidecar', 'latin')));
ok(wait_for_query($node, 'postgres', q{SELECT aggregate_id = chr(233) AND payload_text = chr(252) FROM outbox.events WHERE event_type = 'latin'}),
	'another source is read from its beginning, and its text is converted');

# Callers
foreach my $conninfo ('host=h password=hush', 'postgres://u:hush@h/d', 'postgres://u:hush/x@h/d', 'sslpassword=hush', 'password hush', 'dbname=postgres://u:hush@h',
	'postgres://u:a/b?hush=c@h/d', 'postgres://h/d?password=a&hush=b')
{
	my (undef, undef, $error) = $node->psql('postgres', "SELECT outbox.bridge('$conninfo')");

	ok($error =~ /without a password/ && $error !~ /hush/, "$conninfo is refused, and not repeated");
}
unlike(slurp_file($node->logfile), qr/hush/, 'nor logged');
like(($node->psql('postgres', q{SELECT outbox.bridge('postgres://u@h/d?pgbouncer=true')}))[2],
	qr/unknown parameter "pgbouncer".*Remove/s, 'a parameter of another driver is named');

$node->safe_psql(
	'postgres', q{
	CREATE ROLE operator IN ROLE pg_write_all_data;
	SELECT outbox.grant_operator('operator');
	GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA outbox TO operator});
is_deeply(
	[
		map { $_->[0] } sqlstates(
			$node, 'postgres',
			(map { +"SET LOCAL ROLE operator; $_" } q{SELECT outbox.bridge('host=/nonexistent')}, q{UPDATE outbox.bridge_source SET conninfo = 'host=/nonexistent'},
				'SELECT outbox.forget_bridge_alarm() FROM outbox.bridge_status'),
			map { +"SELECT outbox.bridge('host=/nonexistent', $_)" } 'NULL', q{'-1 s'}, q{'1 year'})
	],
	[qw(42501 42501 00000 22004 22023 22023)],
	'only a superuser chooses the source, and keep is checked');
is_deeply(
	[ map { $_->[0] } sqlstates($node, 'shop', q{SET LOCAL ROLE app; SELECT outbox.source_read('{}')}, 'SET LOCAL ROLE sidecar; DELETE FROM outbox.source_event') ],
	[qw(42501 42501)], 'on the source, only the sidecar reads, and only through the function');

check_no_crash($node);
done_testing();
