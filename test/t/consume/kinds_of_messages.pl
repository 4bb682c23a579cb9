# Order, attributes and one effect hold in every envelope, for the messages of other
# producers, on mirrored and sourced streams, and in databases of other encodings.
use strict;
use warnings;

use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "max_worker_processes = 16\noutbox.retry_max_delay = 200ms");

# The handler refuses a payload that mentions "first" until the table "gate" is emptied.
my $handler = q{
	CREATE TABLE effects (n serial, m outbox.message);
	CREATE TABLE gate AS SELECT;
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
	BEGIN
		IF position('first' IN m.data) > 0 AND EXISTS (SELECT FROM public.gate) THEN
			RAISE lock_not_available;
		END IF;
		INSERT INTO public.effects (m) VALUES (m);
	END $$};

sub effects { my ($what) = @_; return sql("SELECT string_agg(format('%s', $what), ', ' ORDER BY n) FROM effects") }

# Waits until the subscription has done all that the stream has.
sub caught_up
{
	my ($stream, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return shows('position = ' . $nats->info($stream)->{last_seq}, $name);
}

sub receive
{
	my ($name, @messages) = @_;

	sql('TRUNCATE effects');
	publish_messages(@messages);
	return caught_up('S', $name);
}

# A stream would drop a repeated Nats-Msg-Id within its duplicate window.
sub receive_late
{
	my ($name, @messages) = @_;

	sql('TRUNCATE effects');
	foreach my $message (@messages)
	{
		my $before = $nats->info('S')->{last_seq};

		wait_until(20, sub { publish_messages($message); $nats->info('S')->{last_seq} > $before });
	}
	return caught_up('S', $name);
}

prepare_publishing($node, $nats);
sql($handler);
sql(q{SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle')});
foreach my $envelope (qw(binary structured bare))
{
	sql("TRUNCATE effects; INSERT INTO gate DEFAULT VALUES; ALTER DATABASE postgres SET outbox.envelope = $envelope");
	$node->restart;
	my $ids = sql(qq{
		SELECT outbox.enqueue('order', '$envelope 1', 'placed', '{"is": "first"}', aggregate_version => 1);
		SELECT outbox.enqueue('order', '$envelope 1', 'paid', '{}', aggregate_version => 2)}) =~ s/\n/, /r;
	shows('held = 2 AND failures > 2', "$envelope: an event waits for the one before it");
	sql('TRUNCATE gate');
	ok(wait_for_query($node, 'postgres', qq{SELECT count(*) = 2 FROM outbox.events WHERE aggregate_id = '$envelope 1' AND publish_state = 'published'}), "$envelope: published");
	sql(qq{SELECT outbox.replay(aggregate_type => 'order', aggregate_id => '$envelope 1', target_stream => 'OUTBOX')});
	shows('duplicates = 2', "$envelope: a replay repeats them");
	is(effects('(m).event_id'), $ids, "$envelope: each has one effect, in order");
	is(effects(q{concat_ws('|', (m).event_type, (m).aggregate_type, (m).aggregate_id, (m).aggregate_version)}),
		$envelope eq 'bare' ? ', ' : "placed|order|$envelope 1|1, paid|order|$envelope 1|2", "$envelope: attributes");
	is(effects(q{(m).payload -> 'data' ->> 'is'}), 'first, ', 'the payload of a structured event is the whole event') if $envelope eq 'structured';
}
sql(q{SELECT outbox.unsubscribe('OUTBOX', 'd'); ALTER DATABASE postgres RESET outbox.envelope});

$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"], "duplicate_window": 100000000}');
subscribe();
receive_late('ids of NATS', map { [ "s.$_", "Nats-Msg-Id: 1\r\n", '' ] } qw(orders invoices orders));
is(effects('(m).subject'), 's.orders, s.invoices', 'an id counts within its subject');

my $event = '{"specversion": "1.0", "id": "n\u00ba 1", "source": "/s", "type": "t", "subject": null, "aggregateversion": 7, "data": {"id": "x"}}';
receive('one event in four spellings',
	[ 's.a', '', $event ],
	[ 's.b', "content-type: Application/CloudEvents+JSON; charset=utf-8\r\n", $event ],
	[ 's.c', "ce-id: n%C2%BA%201\r\nce-source: /s\r\n", '' ],
	[ 's.d', "CE-ID: \"n%c2%ba\\ 1\"\r\nCE-Source: \"/s\"\r\n", '' ]);
is(effects(q{((m).event_type, (m).aggregate_id, (m).aggregate_version, (m).event_id = md5('/s n' || convert_from('\xc2ba', 'UTF8') || ' 1')::uuid)}),
	'(t,,7,t)', 'it has one effect');

# From 2.12 on, the server refuses a message with a schedule that it cannot read.
my $schedule = $nats->minor_version < 12 ? "Nats-Schedule: daily\r\n" : '';
receive('odd headers',
	[ 's.a', "Empty:\r\nce-id: 2\r\nce-type: \"a \\\"b\\\"\"\r\nLast: \r\n", '' ],
	[ 's.b', "ce-id:\r\nce-id: 2\r\n", '' ],
	[ 's.c', "ce-id:\r\nTag: x\r\nStatus: 404\r\nno colon\r\nTag: y\r\n z\r\n", '' ],
	[ 's.d', "ce-id:\r\nContent-Type: application/JSON\r\n", '[1]' ],
	[ 's.e', "Content-Type: application/cloudevents+json\r\n", '{"id": "2", ' ],
	[ 's.f', $schedule, "1\0" ]);
is(effects(q{concat_ws('|', (m).subject, (m).event_type, (m).headers -> 'Empty', (m).headers ->> 'Tag', (m).payload)}),
	's.a|a "b"|"", s.c|x, y z, s.d|[1], s.e, s.f', 'empty, repeated, quoted and broken ones');

sql('TRUNCATE effects; INSERT INTO gate DEFAULT VALUES');
publish_messages([ 's.a', "ce-partitionkey: \"k 1\"\r\n", 'first' ], [ 's.b', "ce-partitionkey: k%201\r\n", 'second' ],
	[ 's.c', "ce-partitionkey:\r\n", 'first' ], [ 's.d', "ce-partitionkey:\r\n", 'beside' ]);
ok(wait_for_query($node, 'postgres', 'SELECT count(*) > 0 FROM effects'), 'an empty partition key is none');
sql('TRUNCATE gate');
caught_up('S', 'the others follow');
is(sql(q{SELECT string_agg((m).subject, ' ' ORDER BY n) FROM effects WHERE (m).subject <> 's.c'}), 's.d s.a s.b', 'a key is the same in any spelling');

# Release 1.0.0 stored these ids.
my $place = $nats->info('S')->{last_seq} + 1;
sql(qq{SELECT outbox.inbox_accept('S/d', md5(id)::uuid) FROM outbox.subscription_position,
	unnest(ARRAY['S ' || stream_created_ns || ' $place', ' old', '/s a%20b', ' batch:0190f5fe-7d4e-7cc1-a5cf-6f0e5f1d2c3b']) id});
receive('messages that the last release has handled',
	[ 's.a', '', '' ],
	[ 's.b', "Nats-Msg-Id: old\r\n", '' ],
	[ 's.c', "ce-id: a%20b\r\nce-source: /s\r\n", '' ],
	[ 's.d', "Nats-Msg-Id: batch:0190f5fe-7d4e-7cc1-a5cf-6f0e5f1d2c3b\r\nx-original-event-id: 0190f5fe-7d4e-7cc1-a5cf-6f0e5f1d2c3b\r\n", '' ],
	[ 's.new', '', '' ]);
is(effects('(m).subject'), 's.new', 'they stay duplicates');
sql(q{SELECT outbox.unsubscribe('S', 'd')});

$nats->api('STREAM.CREATE.T', '{"name": "T", "subjects": ["t.>"]}');
publish_messages(map { [ 't.' . ($_ % 2 ? 'odd' : 'even'), "ce-id: $_\r\nce-type: $_\r\n", '' ] } 1 .. 6);
foreach my $case ([ MIRROR => '"mirror": {"name": "T", "filter_subject": "t.odd"}', 'NULL', '1, 3, 5' ],
	[ SOURCED => '"sources": [{"name": "T"}]', q{'t.even'}, '2, 4, 6' ])
{
	my ($stream, $members, $subject, $expected) = @$case;

	$nats->api("STREAM.CREATE.$stream", qq({"name": "$stream", $members}));
	sql("TRUNCATE effects; SELECT outbox.subscribe('$stream', 'd', 'public.handle', $subject)");
	shows('applied = 3 AND missed = 0 AND doubts = 0', "$stream: handled, and its gaps are no loss");
	is(effects('(m).event_type'), $expected, "$stream: in order");
	sql("SELECT outbox.unsubscribe('$stream', 'd')");
}

publish_messages(map { [ "t.gr\xc3\xbcn", "ce-subject: $_\r\nName: J\xc3\xb6rg\r\n", "\"\xc3\xa4\"" ] } qw(M%C3%BCller M%C3%B6ller %C3%BC%E2%9C%93 M%FCller));
foreach my $case ([ LATIN1 => "\xc3\xbc%E2%9C%93" ], [ SQL_ASCII => "\xc3\xbc\xe2\x9c\x93" ])
{
	my ($encoding, $third) = @$case;
	my $db = lc($encoding);

	sql("CREATE DATABASE $db ENCODING '$encoding' LOCALE 'C' TEMPLATE template0");
	$node->safe_psql($db, "SET client_encoding = UTF8; CREATE EXTENSION outbox; $handler; SELECT outbox.subscribe('T', '$db', 'public.handle', 't.gr\xc3\xbcn')");
	ok(wait_for_query($node, $db, 'SELECT count(*) = 4 FROM effects', timeout => 20), "$encoding: a subject with an umlaut");
	is($node->safe_psql($db, q{SET client_encoding = UTF8;
			SELECT string_agg((m).aggregate_id, ' ' ORDER BY n), min((m).subject), min((m).headers ->> 'Name'), min((m).payload::text) FROM effects}),
		"M\xc3\xbcller M\xc3\xb6ller $third M%FCller|t.gr\xc3\xbcn|J\xc3\xb6rg|\"\xc3\xa4\"", "$encoding: text is converted, and ids stay apart");
}

is_deeply([ map { $_->[0] } sqlstates($node, 'postgres', map { "SELECT outbox.subscribe($_)" } q{'S', 'a"b', 'public.handle'}, q{'S', 'd', 'public.handle', 's."a'}) ],
	[ '22023', '22023' ], 'a name or subject with a quote is refused');

check_no_crash($node);
done_testing();
