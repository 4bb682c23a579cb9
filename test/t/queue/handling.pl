# What receive(), take() and give_back() promise to handlers, one case at a time. histories.pl draws their races.
use strict;
use warnings;

use OutboxDocs qw(blocks);
use OutboxQueue;
use OutboxTest;
use Test::More;

my $node = queue_server(extra => 'outbox.workers = 0');

sub states { my @statements = @_; return join(' ', map { $_->[0] } sqlstates($node, 'postgres', @statements)) }

sub state_of
{
	my ($script) = @_;

	return (error_of("\\set VERBOSITY sqlstate\nSET ROLE app;\n$script") =~ /ERROR: +(\w+)/)[0];
}

sub comes
{
	my ($expected, $name, $lease) = @_;
	my $got = '';

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	wait_until(30, sub { ($got = receive($lease)) ne '' });
	return is($got, $expected, $name);
}

sub parked
{
	return app(q{SELECT string_agg(concat_ws(':', aggregate_id, event_type, attempts, last_error), ', ' ORDER BY id)
		FROM outbox.own_parked_messages});
}

prepare_queue($node);

# ---------------------------------------------------------- order, and once

new_queue();
put(qw(a/1 a/2 b/1 a/3));
is(put('a/1'), '', 'an event that the queue has had is not stored again');
sql(q{DELETE FROM outbox.inbox WHERE event_id = id_of('a/2')});
is(put('a/2'), '', 'nor is a stored one that the inbox has forgotten');
is(state_of(take('a/1')), 'OBQ01', 'a message that was not received cannot be taken');
is(receive(), 'a/1 b/1', 'receive() returns the first message of each aggregate');
is(receive(), '', 'and no other handler gets them during the lease');
app('BEGIN;' . take('a/1') . 'ROLLBACK');
is(receive(), '', 'a rollback lets no later message pass');
app(take('a/1'));
is(state_of(take('a/1')), 'OBQ01', 'a message is taken once');
is(give_back('a/1', 1, q{'the commit seemed to fail'}), 'f', 'giving back a handled message does nothing');
is(drain(), 'a/2 a/3', 'its aggregate goes on in order');
is(put('a/1'), '', 'a handled event is a duplicate');
is(app('SELECT waiting FROM outbox.subscriptions'), 1, 'a leased message still waits');

# ------------------------------------------------------------ slow handlers

foreach my $isolation ('READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE')
{
	my $slow = app_session();

	new_queue();
	put('a/1');
	receive('0');
	$slow->query_safe("BEGIN ISOLATION LEVEL $isolation; SELECT 1");
	put('a/2');
	$slow->query_safe(take('a/1'));
	put(qw(a/3 b/1));
	sql('SELECT pg_sleep(0.15)');
	is(drain(), 'b/1', "$isolation: a taken message outlasts its lease, and holds up only its aggregate");
	$slow->query_safe('COMMIT');
	$slow->quit;
	ok(wait_until(30, sub { drain() eq 'b/1 a/2 a/3' }), "$isolation: what was stored meanwhile is not stranded");
}

# ---------------------------------------------------------------- failures

new_queue('max_attempts => 3');
put(qw(a/1 a/2 b/1));
receive();
is(give_back('a/1', 2, q{'wrong attempt'}), 'f', 'only the running attempt can be given back');
is(give_back('a/1', 1, 'NULL') . give_back('b/1', 1, 'NULL'), 'tt', 'untried messages are given back');
is(receive(), 'a/1 b/1', 'and have used no attempt');
give_back('a/1', 1, q{'no customer'}, q{'1 hour'});
is(give_back('a/1', 1, q{'again'}, q{'0'}), 'f', 'an attempt is given back once');
is(state_of(take('a/1')), 'OBQ01', 'a message that was given back cannot be taken');
give_back('b/1', 1, q{'no stock'});
comes('b/1#2', 'a failed message returns after its back-off, unless retry_after is longer');
put(qw(b/2 c/1 d/1));
give_back('b/1', 2, q{'no stock'}, q{'0'});
is(receive(), 'c/1 d/1', 'a failed message shares no batch');
is(receive(), 'b/1#3', 'it comes alone');
like(error_of(q{SELECT outbox.give_back('billing', id_of('b/1'), 3, 'still no stock')}), qr/WARNING: .* is parked/,
	'the last attempt warns');
put('b/3');
is(parked(), 'b:1:3:still no stock, b:2:0:an earlier message of its aggregate has failed, '
	  . 'b:3:0:an earlier message of its aggregate has failed', 'it is parked with its error, and so is its aggregate');
is(receive(), '', 'nothing of it is received');

new_queue('max_attempts => 1');
put(qw(a/1 b/1));
receive('0');
my @returned;
foreach my $lease ('1 hour', '0')
{
	wait_until(30, sub { my $got = receive($lease); $got ne '' && push(@returned, $got) });
}
is(join(', ', sort @returned), 'a/1#2, b/1#2', 'a lapsed batch parks nothing, and returns one by one');
ok(wait_until(30, sub { receive() eq '' && parked() =~ /^\w:1:2:the handler neither committed/ }),
	'a message that ends its process is parked');
my ($late) = parked() =~ /^(\w)/;
give_back("$late/1", 2, q{'too slow'});
is(parked(), "$late:1:2:too slow", 'a handler that comes too late still leaves its error');

# A process has ended twice with both messages, and only one of them may be the cause.
new_queue('max_attempts => 3');
put(qw(a/1 b/1));
foreach my $attempt (1, 2)
{
	wait_until(30, sub { receive(); sql("SELECT min(attempts) = $attempt FROM outbox.queued_message") eq 't' });
	sql('UPDATE outbox.queued_message SET due_at = clock_timestamp()');
}
my $third = '';
wait_until(30, sub { ($third = receive()) ne '' });
like($third, qr{^[ab]/1#3$}, 'one of two messages that were lost twice gets its third attempt');
ok(never_within(0.3, sub { receive() ne '' }), 'the other waits for its end');
give_back($third =~ s/#3//r, 3, 'NULL');
comes($third =~ tr/ab/ba/r, 'and then gets its own');
is(receive(), '', 'for which the first one waits, although it was given back untried');
sql('UPDATE outbox.queued_message SET due_at = clock_timestamp() WHERE leased');
my $in_turn = app_session();
$in_turn->query_safe('BEGIN; ' . take($third =~ tr/ab/ba/r =~ s/#3//r));
is(receive(), '', 'and waits on if that handler outlasts its lease');
$in_turn->quit;
sql(q{UPDATE outbox.queued_message SET failed_at = failed_at - interval '1 min', due_at = now() + '1 h' WHERE leased});
comes($third, 'but only for a minute');

# Another handler polls between the rollback of a slow one and its give_back().
new_queue();
put('a/1');
receive('0');
sql('SELECT pg_sleep(0.15)');
is(receive(), '', 'a message does not return at the first look after its lease');
is(give_back('a/1', 1, q{'busy'}, q{'1 hour'}), 't', 'so its handler can still give it back');
sql('SELECT pg_sleep(1.1)');
is(receive(), '', 'and the wait that it asks for holds');
put('b/1');
receive('0');
sql('SELECT pg_sleep(0.15)');
is(receive() . error_of(take('b/1')), '', 'a late handler can also still take its message');

# ------------------------------------------------ handlers that give nothing back

sql(<<'SQL');
-- Receives all that is due, and returns the number of messages.
CREATE PROCEDURE receive_all(INOUT received integer DEFAULT 0) LANGUAGE plpgsql AS $$
BEGIN
	LOOP
		COMMIT;
		PERFORM outbox.receive('billing', 1, '1 hour');
		EXIT WHEN NOT FOUND;
		received := received + 1;
	END LOOP;
END $$;

-- The same after all leases and other waits have ended.
CREATE PROCEDURE lose_all(INOUT lost integer DEFAULT 0) LANGUAGE plpgsql AS $$
BEGIN
	FOR look IN 1 .. 2 LOOP
		UPDATE outbox.queued_message SET due_at = clock_timestamp() WHERE due_at IS NOT NULL;
		CALL receive_all(lost);
		EXIT WHEN lost > 0;
	END LOOP;
END $$;

-- A transaction that gets no id has locked and changed no row, and its commit writes nothing.
CREATE PROCEDURE poll(function text, INOUT outcome text DEFAULT NULL) LANGUAGE plpgsql AS $$
BEGIN
	COMMIT;
	EXECUTE format('SELECT count(*) || '' found'' FROM outbox.%I(''billing'')', function) INTO outcome;
	outcome := outcome || CASE WHEN pg_current_xact_id_if_assigned() IS NULL THEN ', only read' ELSE ', written' END;
END $$;
SQL

sub receive_all { return sql('CALL receive_all()') }
sub lose_all { return sql('CALL lose_all()') }

sub polls_only_read
{
	my ($name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	foreach my $function (qw(receive receive_many))
	{
		my $explain = "EXPLAIN (ANALYZE, WAL) SELECT FROM outbox.$function('billing')";

		is(app("CALL poll('$function')"), '0 found, only read', "$name: an empty $function() locks no row");
		# Any reader may prune a page, but not again and again.
		ok(within(30, sub { app($explain) !~ /WAL:/ }), '... and writes no WAL') or diag(app($explain));
	}
	return;
}

sub put_many
{
	my ($count) = @_;

	return app("SELECT FROM generate_series(1, $count) i, outbox.put_message('billing', 'order', i::text, '1', '{}')");
}

new_queue();
put_many(301);
is(join(' ', map { lose_all() } 1 .. 3), '301 301 1', 'after two lapsed leases, the third attempts take turns');
app(q{SELECT outbox.take('billing', event_id) FROM outbox.own_failing_messages WHERE attempts = 3});
is(receive_all(), 1, 'so a sound message is handled alone, and the next one follows');
ok(wait_until(30, sub { receive_all(); sql('SELECT min(attempts) FROM outbox.queued_message') == 3 }),
	'but they do not wait for a handler that gives nothing back');
polls_only_read('beside 300 messages that have failed twice');

new_queue('max_attempts => 3');
put_many(300);
is(join(' ', map { lose_all() } 1 .. 3), '300 300 1', 'last attempts take turns');
polls_only_read('beside 299 messages that wait for their turn');
put('new/1');
is(receive(), 'new/1', 'those hold up no other message');

# A poll that passes over hundreds of messages leaves a bookmark in its session.
sql(q{UPDATE outbox.queued_message SET due_at = due_at - interval '1 s' WHERE attempts = 2});
is(error_of(<<'SQL'), '', 'and each gets its turn at once, in a session that has polled meanwhile');
DO $$ BEGIN
	FOR turn IN 1 .. 20 LOOP
		PERFORM outbox.receive('billing', 1, '1 hour');
		ASSERT NOT FOUND, 'two turns at a time';
		PERFORM outbox.take('billing', event_id) FROM outbox.own_failing_messages WHERE attempts = 3;
		COMMIT;
		PERFORM outbox.receive('billing', 1, '1 hour');
		ASSERT FOUND, 'the next message is hidden';
		COMMIT;
	END LOOP;
END $$
SQL

# The later message is due for a look, which is of no use in its first 100 ms. A slow machine needs several tries.
new_queue();
put('a/1');
receive();
put('a/2');
foreach my $function (qw(receive receive_many))
{
	my $poll = qq{DO \$\$ DECLARE outcome text; BEGIN
		CALL poll('$function', outcome);
		UPDATE outbox.queued_message SET stored_at = clock_timestamp(), due_at = clock_timestamp() WHERE behind;
		CALL poll('$function', outcome);
		ASSERT outcome = '0 found, only read'; END \$\$};

	ok(within(10, sub { error_of($poll) eq '' }), "$function() does not lock a new message behind a leased one");
}

# One process receives all that is due, and ends if the guilty message is among it. It comes first or last.
foreach my $max_attempts (3, 4, 25)
{
	foreach my $names ([qw(guilty/1 a/1 b/1)], [qw(a/1 b/1 guilty/1)])
	{
		new_queue($max_attempts == 25 ? '' : "max_attempts => $max_attempts");
		put(@$names);
		wait_until(120, sub {
			lose_all();
			my @running = split(/\n/, sql(q{SELECT (message).aggregate_id || '/1' FROM outbox.queued_message
				WHERE leased AND due_at > now() + '30 min'}));

			app(join('', map { 'BEGIN;' . take($_) . 'COMMIT;' } @running)) if !grep { /guilty/ } @running;
			return sql('SELECT count(*) FROM outbox.queued_message WHERE NOT parked') == 0;
		});
		like(parked(), qr/^guilty:1:$max_attempts:[^,]*$/,
			"max_attempts $max_attempts, @$names: only the message that ends its process is parked");
	}
}

# ------------------------------------------------------------ large messages

new_queue();
app(q{SELECT outbox.put_message('billing', 'order', i::text, 'body', to_jsonb(repeat('x', 900000)))
	FROM generate_series(1, 12) i;
	SELECT outbox.put_message('billing', 'order', i::text, 'header', '{}',
		headers => jsonb_build_object('h', repeat('x', 900000))) FROM generate_series(13, 32) i});
is(join(' ', map { app(q{SELECT count(*) FROM outbox.receive('billing', 1000, '1 hour')}) } 1 .. 3), '10 17 5',
	'a batch ends at 16 MB of bodies and headers, and the rest follows');

# ---------------------------------------------------------------- counters

if (!with_kit())
{
	new_queue();
	put(qw(a/1 b/1 c/1));
	receive();
	ok(wait_for_query($node, 'postgres', 'SELECT applied = 0 FROM outbox.subscriptions'),
		'a stored message is not applied');
	app('BEGIN;' . take('a/1') . 'ROLLBACK');
	app('BEGIN;' . take('b/1') . 'SAVEPOINT s;' . take('a/1') . 'ROLLBACK TO s; SAVEPOINT t;' . take('c/1') . 'COMMIT');
	is(sql('SELECT applied FROM outbox.subscriptions'), 2, 'only what has committed is applied');
}

# ------------------------------------------------- a test in one transaction

new_queue();
put('a/1');
is(state_of(q{BEGIN; INSERT INTO effects DEFAULT VALUES; SELECT outbox.receive('billing')}), '25000',
	'receive() refuses a transaction that has written');
is(state_of(q{BEGIN; SELECT outbox.take('billing', event_id) FROM outbox.receive('billing')}), '25000',
	'take() refuses the transaction of receive()');
is(app(<<'SQL'), "1\n2\nf", 'outbox.queue_testing allows both');
BEGIN;
SET LOCAL outbox.queue_testing = on;
DO $$ BEGIN PERFORM outbox.put_message('billing', 'order', 'a', '2', NULL); END $$;
SELECT event_type FROM outbox.receive('billing');
DO $$ BEGIN PERFORM outbox.take('billing', id_of('a/1')); END $$;
SELECT event_type FROM outbox.receive('billing');
SELECT current_setting('synchronous_commit') = 'off';
ROLLBACK;
SQL
app(q{SELECT outbox.put_message('billing', 'user', '7', 'born', '[1]',
	headers => '{"x": "y"}', aggregate_version => 3)});
is( app(q{SELECT aggregate_type, aggregate_version, payload, convert_from(data, 'UTF8'), headers, stream
	FROM outbox.receive('billing', 2) WHERE aggregate_id = '7'}),
	'user|3|[1]|[1]|{"x": "y"}|OUTBOX',
	'put_message() stores what it is given');

if (!with_kit())
{
	my ($disarm) = grep { /app_test/ } map { $_->{text} } blocks('docs/testing.md');

	sql($disarm =~ s/app_test/postgres/r);
	new_queue();
	put('t/1');
	is(drain(), 't/1', "the manual's disarmed database of a test hands out its messages");
	sql('ALTER DATABASE postgres RESET outbox.queue_testing; SELECT outbox.arm()');
	new_queue();
	put('a/1');
	receive();
}

# ------------------------------------------------- arguments, and other roles

sql(q{CREATE ROLE other; SELECT outbox.grant_consumer('other'); CREATE ROLE member IN ROLE app});
my @calls = map { "SELECT outbox.$_" } q{receive(%s)}, q{take(%s, id_of('a/1'))}, q{give_back(%s, id_of('a/1'), 1, '')},
  q{put_message(%s, 'order', 'a', '9', '{}')};
is(states(map { sprintf($_, q{'none'}) } @calls), '42704 42704 42704 42704', 'a queue that does not exist');
is(states(map { sprintf($_, 'NULL') } @calls), '22004 22004 22004 22004', 'a null queue');
is(states(map { 'SET ROLE other; ' . sprintf($_, q{'billing'}) } @calls), '42501 42501 42501 42501', 'another role');
sql(q{CREATE FUNCTION steal() RETURNS bigint SECURITY DEFINER RETURN (SELECT count(*) FROM outbox.receive('billing'));
	ALTER FUNCTION steal OWNER TO other});
is(states('SELECT steal()'), '42501', 'that role gains nothing from a superuser who calls its function')
  if !with_kit();
is(error_of('SET ROLE member;' . take('a/1')), '', 'a member of the role handles messages');
is( states(
		map { "SELECT outbox.$_" } q{receive('billing', 0)}, q{receive('billing', 1001)}, q{receive('billing', NULL)},
		q{receive('billing', 1, '-1 s')}, q{receive('billing', 1, NULL)},
		q{give_back('billing', id_of(''), 1, '', '-1 s')},
		q{put_message('billing', 'a', 'b', 'c', '1', headers => '[]')},
		q{put_message('billing', 'a', 'b', 'c', '1', headers => '{"n": 1}')}),
	join(' ', ('22023') x 8),
	'arguments out of range');
is( states(
		map { "SELECT outbox.$_" } q{take('billing', NULL)}, q{give_back('billing', id_of(''), NULL, '')},
		q{put_message('billing', 'a', NULL, 'c', '1')}, q{erase_received('a', NULL)}),
	join(' ', ('22004') x 4),
	'null arguments');

new_queue();
put('a/1');
sql(q{ALTER SEQUENCE outbox.parked_message_id_seq RESTART});
my $refusal = error_of(q{SELECT outbox.put_message('billing', 'order', 'a', '2', '{}')});
like($refusal, qr/was set back/, 'a restarted sequence lets no message overtake');
sql(($refusal =~ /run (SELECT .*)/)[0]);
put('a/2');
is(drain(), 'a/1 a/2', 'the hint repairs it');

# ------------------------------------------------------- polls during a dump

# The dump's snapshot keeps a thousand removed messages in the index. A late writer's message lies among them.
{
	my ($dump, $writer, $poller) = map { $node->background_psql('postgres') } 1 .. 3;

	new_queue();
	put('a/1');
	flood($node, 1000);
	$dump->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
	sql('DELETE FROM outbox.queued_message');
	my $stored_by = $writer->query_safe(
		q{BEGIN; SELECT clock_timestamp() FROM outbox.put_message('billing', 'order', 'late', '1', '{}')});

	# A bookmark stays 100 ms behind the clock.
	wait_for_query($node, 'postgres', "SELECT now() - interval '100 ms' > '$stored_by'") or die 'the clock stands still';
	$poller->query_safe(<<'SQL');
CREATE FUNCTION pg_temp.reads_of_poll() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
	before bigint := outbox.due_reads();
BEGIN
	PERFORM outbox.receive('billing');
	RETURN outbox.due_reads() - before;
END $$;
SQL
	my @long = grep { $_ >= 1000 } split(/\n/,
		$poller->query_safe('SELECT pg_temp.reads_of_poll() FROM generate_series(1, 50)'));

	cmp_ok(scalar(@long), '>', 0, "a session's first poll reads the dead rows");
	cmp_ok(scalar(@long), '<', 25, 'most later ones go on from its bookmark');
	$writer->query_safe('COMMIT');
	ok(wait_until(30, sub { $poller->query_safe(q{SELECT count(*) FROM outbox.receive('billing')}) }),
		'a message that commits behind the bookmark still comes');
	$_->quit foreach $dump, $writer, $poller;
}

check_no_crash($node);

# ------------------------------------------- a handler that crashes the server

# The WAL writer stands still, so each crash loses all that no commit has flushed. Only a sleeping one holds no lock.
sub crash_in_handler
{
	my $writer = sql(q{SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'}) or return;

	kill('STOP', $writer);
	my $sleeps = sql("SELECT lower(wait_event) = 'walwritermain' FROM pg_stat_activity WHERE pid = $writer") eq 't';
	my $got = $sleeps ? receive('0') : '';

	kill($got eq '' ? 'CONT' : 'KILL', $writer);
	return if $got eq '';
	$node->stop('immediate', fail_ok => 1);
	$node->start;
	return $got;
}

new_queue('max_attempts => 3');
put('a/1');
my @crashes;
wait_until(60, sub { push(@crashes, crash_in_handler()); @crashes > 3 || parked() ne '' });
is("@crashes", 'a/1 a/1#2 a/1#3', 'a crash of the server does not undo the count of attempts');
like(parked(), qr/^a:1:3:/, 'so a message that causes one is parked');

done_testing();
