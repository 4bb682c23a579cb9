# outbox.erase() removes one aggregate's data from tables and streams, in each envelope, and nothing brings it back.

use strict;
use warnings;

use OutboxArchive;
use OutboxStreams qw(ask make_stream);
use OutboxTest;
use OutboxVerify qw(counts_are);
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $directory = archive_directory();
my $node = new_cluster('main', nats => $nats, extra => "wal_level = logical\nmax_worker_processes = 24\njit = off\noutbox.archive_directory = '$directory'\n");

sub sql { return $node->safe_psql($_[1] // 'postgres', "SET client_min_messages = error; $_[0]") }

sub put
{
	my ($type, $id, $marker, $more, $db) = @_;

	return sql(qq{SELECT outbox.enqueue('$type', '$id', 'changed', '"$marker"', headers => '{"X-Name": "$marker"}'} . ($more // '') . ')', $db);
}

sub erase
{
	my ($arguments, $places) = @_;

	return sql(
		"SET ROLE op; SELECT string_agg(format('%s %s/%s', place, erased, coalesce(remaining::text, '?')), ', ' ORDER BY place COLLATE \"C\")
		FROM outbox.erase($arguments) WHERE place ~ '$places' AND place <> 'NATS files'");
}

sub stored
{
	my ($marker, @streams) = @_;

	return scalar grep { "$_->{payload} @{[ values %{ $_->{headers} } ]}" =~ /$marker/ } map { $nats->dump($_) } @streams ? @streams : 'OUTBOX';
}

# What a dump, the reports and the planner's statistics show, and every table and view.
sub shown
{
	my @top = ('outbox-top', '-h', $node->host, '-p', $node->port, '--count', 1, '--view');

	return (
		dump => (run_command([ 'pg_dump', $node->connstr('postgres') ]))[0],
		top => join('', map { (run_command([ @top, $_, 'postgres' ]))[0] } qw(dead errors)),
		report => sql('SELECT outbox.report_html()'),
		relations => sql(
			q{SELECT format('TABLE %s', oid::regclass) FROM pg_class
			WHERE relnamespace = 'outbox'::regnamespace AND relkind IN ('r', 'v') \gexec}),
		statistics => sql('TABLE pg_stats'));
}

sub places_of
{
	my ($marker, %shown) = @_;

	return join(' ', grep { $shown{$_} =~ /$marker|@{[ unpack('H*', $marker) ]}/ } sort keys %shown);
}

sub replay
{
	my ($source, $db) = @_;
	my $batch = sql("SELECT batch_id FROM outbox.replay($source target_stream => 'AGAIN', target_prefix => 'again.x')", $db);

	wait_for_query($node, $db // 'postgres', "SELECT state NOT IN ('queued', 'running') FROM outbox.replays WHERE batch_id = '$batch'");
	return sql("SELECT state, done, total, last_error FROM outbox.replays WHERE batch_id = '$batch'", $db);
}

# How many events the command would send.
sub command_count
{
	my (@source) = @_;

	return ((run_command([ 'outbox-replay', @source, '--aggregate-type', 'customer', '--aggregate-id', 'ann' ]))[0] =~ /^all +(\d+)/m)[0];
}

sub set_workers
{
	my ($count) = @_;

	sql("ALTER SYSTEM SET outbox.workers = $count; SELECT pg_reload_conf()");
	return wait_for_query($node, 'postgres', "SELECT count(pid) = $count FROM outbox.status() WHERE database = 'postgres'");
}

sub set_envelope
{
	my ($envelope) = @_;
	my $old = wait_relay($node, 'postgres');

	sql("ALTER DATABASE postgres SET outbox.envelope = '$envelope'");
	sql("SELECT pg_terminate_backend($old)");
	return wait_new_relay($node, 'postgres', $old);
}

sql(q{CREATE ROLE op; SELECT outbox.grant_operator('op'); CREATE PUBLICATION everything FOR ALL TABLES; CREATE DATABASE other});
sql('CREATE EXTENSION outbox', 'other');

# Retention removes some events whose messages name them. In each envelope, events with generated and given ids stay.
foreach my $envelope (qw(structured binary structured))
{
	set_envelope($envelope);
	put('customer', $_, "old-$_") foreach qw(ann bob);
	wait_published($node, 'postgres') or die 'not published';
}
like(purge_all($node, 'postgres'), qr/\|6\|/, 'the first events leave the log');
foreach my $envelope (qw(structured bare binary))
{
	set_envelope($envelope);
	put('customer', $_, "new-$_"), put('customer', $_, "new-$_", q{, event_id => gen_random_uuid(), subject => 'outbox.own'}) foreach qw(ann bob);
	wait_published($node, 'postgres') or die 'not published';
}
put('customer', 'ann', 'foreign', '', 'other');
wait_published($node, 'other') or die 'not published';
is(replay(''), 'done|12|12|', 'a replay makes copies');

# The errors of an outside relay, of a replay's query and of a handler quote the payload.
# Under skip, the aggregates go on, and each of their messages gets an error of its own.
sql('ALTER SYSTEM SET outbox.poison_policy = skip; SELECT pg_reload_conf()');
set_workers(0) or die 'a relay stays';
foreach my $id (qw(bob ann))
{
	put('customer', $id, "new-$id");
	wait_for_query($node, 'postgres', q{SELECT outbox.fail(position, convert_from(payload, 'UTF8'), permanent => true) FROM outbox.claim(1, '1 s')})
	  or die 'no dead letter';
}
sql(sprintf(q{SELECT outbox.discard('unwanted', '%s')}, put('note', '1', 'unwanted')));
my $claimed = 0;
wait_until(30, sub {
	$claimed += sql(q{SELECT count(*) FROM outbox.claim(1, '1 s')});
	return sql('SELECT count(*) FROM outbox.request') == 0;
}) or die 'no discard';
is($claimed . ' ' . sql('SELECT discard_reason FROM outbox.discarded_events'), '0 unwanted', 'an outside relay does not get the event that its claim discards');
set_workers(1) or die 'no relay';
like(replay(q{query => 'SELECT * FROM outbox.events WHERE (payload #>> ''{}'')::integer > 0',}), qr/^stopped.*new-ann/, 'a replay fails');
put('customer', 'ann', 'new-ann', q{, not_before => now() + interval '1 day'});
sql(q{CREATE FUNCTION fail(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$BEGIN RAISE 'bad %', m.payload; END$$;
	BEGIN;
	SELECT outbox.subscribe('OUTBOX', 'failing', 'fail', max_attempts => 1);
	SELECT outbox.alter_subscription('OUTBOX', 'failing', poison_policy => 'skip');
	COMMIT});
put('customer', 'bob', 'new-bob');
wait_for_query($node, 'postgres', 'SELECT count(*) = 20 FROM outbox.parked_messages') or die 'not parked';
sql(q{SELECT format('ANALYZE %s', oid::regclass) FROM pg_class WHERE relnamespace = 'outbox'::regnamespace AND relkind = 'r' \gexec});

my $expected = 'archive files 0/?, log 8/0, parked messages 9/1, stream AGAIN 6/0, stream OUTBOX 9/1, unpublished events 2/0';

is(erase(q{'customer', 'ann', dry_run => true}, ''), $expected, 'a dry run counts');
is(stored('-ann') . ' ' . places_of('new-ann', shown()), '9 dump relations report top', 'and changes nothing');
is(erase(q{'customer', 'ann'}, ''), $expected, 'the call reports each place');
is(stored('-ann', 'OUTBOX', 'AGAIN'), 0, 'the streams have none of the messages');
is(stored('-bob', 'OUTBOX', 'AGAIN') . ' ' . stored('foreign'), '16 1', 'those of another aggregate and of another database stay');
my %shown = shown();
is(places_of('-ann', %shown), '', 'no dump, table, view or report has the data');
is(places_of('new-bob', %shown), 'dump relations report top', 'they have those of the other aggregate');
is(sql(q{SELECT outbox.redrive(aggregate_id => 'ann')}), 0, 'no dead letter is left to redrive');
is(sql(q{SELECT count(*), count(published_at), count(payload), min(last_error) FROM outbox.history('customer', 'ann')}),
	'8|6|0|erased', 'the events stay, without their data');
is(sql(q{SELECT count(*), min(discard_reason) FROM outbox.discarded_events WHERE aggregate_id = 'ann'}), '2|erased', 'the unpublished ones are discarded');
is(erase(q{'customer', 'ann'}, 'log|AGAIN'), 'log 0/0, stream AGAIN 0/0', 'a second call finds nothing');

put('customer', 'ann', 'later');
wait_published($node, 'postgres');
is(stored('later'), 1, 'a later event is published');
counts_are($node, 'repair => true', 'OUTBOX checked=8', 'verify misses nothing');
is(replay(''), 'done|8|8|', 'a replay of the log leaves the events out');
is(replay("archive => '$directory',"), 'done|3|3|', 'so does one of older files');
is(replay(q{query => 'SELECT position, event_id, aggregate_type, aggregate_id, event_type, payload, created_at FROM outbox.events',}),
	'done|10|10|', 'and one of a query');
is(replay(q{query => 'SELECT position, event_id, aggregate_type, aggregate_id, event_type, payload, ''2100-01-01Z''::timestamptz AS occurred_at
	FROM outbox.events WHERE position <= 7',}), 'done|0|0|', 'whatever time it gives an event that has lost its payload');
is(stored('-ann', 'OUTBOX', 'AGAIN') . ' ' . stored('later', 'AGAIN'), '0 2', 'only the later event is replayed');
is(command_count('--from-database', $node->connstr('postgres')), 1, 'the command finds only that one in the database');

sql('CREATE DATABASE copy');
sql($shown{dump}, 'copy');
sql('DELETE FROM outbox.subscription; SELECT outbox.arm()', 'copy');
is(replay(q{query => 'SELECT * FROM outbox.events',}, 'copy'), 'done|9|9|', 'a restored dump knows the erasure');

purge_all($node, 'postgres');
is(join(' ', map { $_->{state} } grep { $_->{aggregate_id} eq 'ann' && $_->{position} > 6 } archived_events($directory)),
	'discarded ' x 8 . 'published', 'a later archive offers only the later event to its readers');
my $archived = join('', map { archived_lines($_) } glob("$directory/*.jsonl.*"));
is(join(' ', grep { $archived =~ /new-$_/ } qw(ann bob)), 'bob', 'and has only the data of the other aggregate');

set_envelope('structured');
put('account', 'a.b c', 'unrouted');
wait_published($node, 'postgres');
sql(q{SELECT outbox.pause('account');
	SELECT outbox.route('account', 'ACCOUNTS', 'accounts.{partition}.{aggregate_id}.{event_path}', 2);
	SELECT outbox.resume('account')});
put('account', $_, "routed-$_") foreach 'a.b c', 'd';
wait_published($node, 'postgres');
purge_all($node, 'postgres');
like(erase(q{'account', 'a.b c'}, 'ACCOUNTS'), qr{_. 1/0}, 'a routed aggregate is erased from its partition');
is(stored('routed', 'ACCOUNTS_1'), 1, 'where the other one stays');
is(stored('unrouted'), 0, 'its message from before the route is erased too');
sql(q{SELECT outbox.route('account', 'ACCOUNTS', 'accounts.{partition}.{aggregate_id}.{event_path}', 1 + min(n)) FROM generate_series(2, 9) n WHERE outbox.partition_of('d', n + 1) <> 1});
isnt(sql(q{SELECT outbox.subject_of('account', 'd', 'e')}), 'accounts.1.d.e', 'which moves to another partition');
make_stream($nats, 'ACCOUNTS_1', %{ ask($nats, 'STREAM.INFO.ACCOUNTS_1')->{config} }, verb => 'UPDATE', deny_delete => JSON::PP::true());
like(sql(q{SELECT erased, remaining, detail FROM outbox.erase('account', 'd') WHERE place = 'stream ACCOUNTS_1'}),
	qr/^0\|1\|.*not permitted/, 'a stream that denies deletes is reported');

sql(q{ALTER DATABASE other SET outbox.envelope = 'bare'});
sql(q{SELECT outbox.route('customer', 'QUERIED')}, 'other');
sql(q{SELECT outbox.replay(dry_run => false, query => $$SELECT 1 AS position, gen_random_uuid() AS event_id, 'customer' AS aggregate_type,
	'cat' AS aggregate_id, 'changed' AS event_type, '{}'::jsonb AS payload, now() AS created_at$$)}, 'other');
wait_for_query($node, 'other', q{SELECT state = 'done' FROM outbox.replays}) or die 'no replay';
is(sql(q{SELECT remaining IS NULL FROM outbox.erase('customer', 'cat') WHERE place = 'stream QUERIED'}, 'other'),
	't', 'a bare message that was replayed from a query may be the aggregate\'s');

# Copies of one template generate their ids with the same key. The dot is encoded in ce-source.
sql('CREATE DATABASE model');
sql(q{CREATE EXTENSION outbox; CREATE FUNCTION fail(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$BEGIN RAISE 'bad'; END$$}, 'model');
sql(qq{CREATE DATABASE "twin.$_" TEMPLATE model}), sql('SELECT outbox.arm()', "twin.$_") foreach 1, 2;
sql(q{SELECT outbox.subscribe('OUTBOX', 'twin', 'fail', subject => 'outbox.twin.>', max_attempts => 1)}, 'twin.1');
put('twin', 'ann', "twin-$_", '', "twin.$_") foreach 1, 2;
put('twin', 'ann', 'twin-1', ', event_id => gen_random_uuid()', 'twin.1');
wait_for_query($node, 'twin.1', 'SELECT count(*) = 3 FROM outbox.parked_messages') && wait_published($node, 'twin.1') or die 'not parked';
purge_all($node, 'twin.1');
is(sql(q{SELECT erased FROM outbox.erase('twin', 'ann') WHERE place ~ 'OUTBOX|parked'}, 'twin.1') . ' ' . stored('twin-2'),
	"1\n1 1", 'a copy of a template erases the messages whose ids it has generated, and not those of another copy');

is_deeply(
	[
		map { $_->[0] } sqlstates(
			$node, 'postgres',
			q{SELECT outbox.erase('a', NULL)},
			q{SELECT outbox.erase('', 'b')},
			q{SELECT outbox.enqueue('a', 'b', 'c', '{}'), outbox.erase('a', 'b')})
	],
	[qw(22004 22023 25001)],
	'bad calls are refused');

check_no_crash($node);
done_testing();
