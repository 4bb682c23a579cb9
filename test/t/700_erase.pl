# outbox.erase() removes one aggregate's data from tables and streams, in each envelope, and nothing brings it back.

use strict;
use warnings;

use OutboxArchive;
use OutboxStreams qw(ask make_stream);
use OutboxTest;
use OutboxVerify qw(counts_are);
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start(max_payload => 8192);
my $directory = archive_directory();
my $node = new_cluster('main', nats => $nats, extra => "wal_level = logical\noutbox.archive_directory = '$directory'\n");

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
		FROM outbox.erase($arguments) WHERE place ~ '$places'");
}

sub stored
{
	my ($marker, @streams) = @_;

	return scalar grep { "$_->{payload} @{[ values %{ $_->{headers} } ]}" =~ /$marker/ } map { $nats->dump($_) } @streams ? @streams : 'OUTBOX';
}

sub is_dumped
{
	my ($marker) = @_;
	my ($dump) = run_command([ 'pg_dump', $node->connstr('postgres') ]);

	return $dump =~ /$marker|@{[ unpack('H*', $marker) ]}/ ? 1 : 0;
}

sub replay
{
	my ($arguments) = @_;
	my $batch = sql("SELECT batch_id FROM outbox.replay($arguments)");

	wait_for_query($node, 'postgres', "SELECT state NOT IN ('queued', 'running') FROM outbox.replays WHERE batch_id = '$batch'");
	return sql("SELECT state, done, total, last_error FROM outbox.replays WHERE batch_id = '$batch'");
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

# Each envelope gets events that retention removes, and events that stay, with generated and with given ids.
foreach my $envelope (qw(binary structured bare))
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
is(replay(q{target_stream => 'AGAIN', target_prefix => 'again.x'}), 'done|12|12|', 'a replay makes copies');

put('customer', 'ann', 'new-ann' . 'x' x 9000);
wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.dead_letters') or die 'no dead letter';
put('customer', 'ann', 'new-ann', q{, not_before => now() + interval '1 day'});
sql(q{CREATE FUNCTION fail(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$BEGIN RAISE 'bad %', m.payload; END$$;
	SELECT outbox.subscribe('OUTBOX', 'failing', 'fail', max_attempts => 1)});
put('customer', 'bob', 'new-bob');
wait_for_query($node, 'postgres', 'SELECT count(*) = 20 FROM outbox.parked_messages') or diag(sql('SELECT count(*) FROM outbox.parked_messages'));

my $expected = 'archive files 0/?, log 8/0, parked messages 9/1, stream AGAIN 6/0, stream OUTBOX 9/?, unpublished events 2/0';

is(erase(q{'customer', 'ann', dry_run => true}, ''), $expected, 'a dry run counts');
is(stored('-ann') . is_dumped('new-ann') . sql('SELECT count(*) FROM outbox.erasures'), '910', 'and changes nothing');
is(erase(q{'customer', 'ann'}, ''), $expected, 'the call reports each place');
is(stored('-ann', 'OUTBOX', 'AGAIN'), 0, 'the streams have none of the messages');
is(stored('-bob', 'OUTBOX', 'AGAIN') . ' ' . stored('foreign'), '16 1', 'those of another aggregate and of another database stay');
is(is_dumped('-ann') . is_dumped('-bob'), '01', 'a dump has only the other aggregate');
is(sql(q{SELECT count(*), count(published_at), count(payload), min(last_error) FROM outbox.history('customer', 'ann')}),
	'8|6|0|erased', 'the events stay, without their data');
is(sql('SELECT count(*), min(discard_reason) FROM outbox.discarded_events'), '2|erased', 'the unpublished ones are discarded');
is(erase(q{'customer', 'ann'}, 'log|AGAIN'), 'log 0/0, stream AGAIN 0/0', 'a second call finds nothing');

put('customer', 'ann', 'later');
wait_published($node, 'postgres');
is(stored('later'), 1, 'a later event is published');
counts_are($node, 'repair => true', 'OUTBOX checked=8', 'verify misses nothing');
is(replay(q{target_stream => 'AGAIN', target_prefix => 'again.x'}), 'done|8|8|', 'a replay of the log leaves the events out');
is(replay(qq{archive => '$directory', target_stream => 'AGAIN', target_prefix => 'again.x'}), 'done|3|3|', 'so does one of older files');
is(replay(q{query => 'SELECT * FROM outbox.events', target_stream => 'AGAIN', target_prefix => 'again.x'}), 'done|8|8|', 'and one of a query');
is(stored('-ann', 'OUTBOX', 'AGAIN') . ' ' . stored('later', 'AGAIN'), '0 2', 'only the later event is replayed');
purge_all($node, 'postgres');
is(join(' ', map { $_->{state} } grep { $_->{aggregate_id} eq 'ann' && $_->{position} > 6 } archived_events($directory)),
	'discarded ' x 8 . 'published', 'a later archive offers only the later event to its readers');
is(scalar(grep { /new-ann/ } map { archived_lines($_) } glob("$directory/*.jsonl.*")), 0, 'and has none of the data');

set_envelope('bare');
sql(q{SELECT outbox.route('account', 'ACCOUNTS', 'accounts.{partition}.{aggregate_id}.{event_path}', 2)});
put('account', $_, "routed-$_") foreach 'a.b c', 'd';
wait_published($node, 'postgres');
purge_all($node, 'postgres');
like(erase(q{'account', 'a.b c'}, 'ACCOUNTS'), qr{_. 1/0}, 'a routed aggregate is erased from its partition');
is(stored('routed', 'ACCOUNTS_1'), 1, 'where the other one stays');
make_stream($nats, 'ACCOUNTS_1', %{ ask($nats, 'STREAM.INFO.ACCOUNTS_1')->{config} }, verb => 'UPDATE', deny_delete => JSON::PP::true());
like(sql(q{SELECT erased, remaining, detail FROM outbox.erase('account', 'd') WHERE place = 'stream ACCOUNTS_1'}),
	qr/^0\|1\|.*not permitted/, 'a stream that denies deletes is reported');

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
