# The calls of a library, with the statements of clients/library-authors.md. Each group of them has one Sync.
# The login "service" has no rights of its own, and becomes "app" by its setting of the role.
use strict;
use warnings;

use JSON::PP;
use OutboxDocs qw(blocks);
use OutboxNpgsql;
use OutboxQueue;
use OutboxTest;
use Test::More;

my $TRACE = '00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01';
my @printed = grep { $_->{language} ne 'json' } blocks('clients/library-authors.md');
my ($START, $RECEIVE, $BEGIN, $COMMIT, $FAIL, $TERMINATE, $RUNNING, $END_READ_ONLY) =
  map { $_->{text} =~ s/;\s*\z//r } @printed;
my $node = queue_server(extra => 'outbox.workers = 0');
my ($login, $slot, $control);

# Sends the groups in one round trip. A group is its statements, followed by the values of their parameters.
sub send_groups
{
	my ($session, @groups) = @_;
	my (@statements, %parameters);

	while (my ($number, $group) = each @groups)
	{
		my ($text, @values) = @$group;

		push @statements, $text =~ s/\$(\d)/\@group${number}_$1/gr;
		$parameters{ "group${number}_" . ($_ + 1) } = [ unspecified => $values[$_] ] foreach 0 .. $#values;
	}
	return $session->command(join(';', @statements), %parameters);
}

sub state_of { my @arguments = @_; return send_groups(@arguments)->{sqlstate} // 'ok' }

sub result_of
{
	my @arguments = @_;
	my $answer = send_groups(@arguments);

	return $answer->{error} // join(' ', map { join('|', @$_) } @{ $answer->{rows} });
}

sub uuid_of { my ($name) = @_; return sql('SELECT ' . id_of($name)) }

sub receiving { return [ $RECEIVE, 'billing', 100, '1 hour' ] }

sub beginning
{
	my ($names, $key, $trace) = @_;

	return [ $BEGIN, 'billing', [ map { uuid_of($_) } split(' ', $names) ], $key // 1, $trace ];
}

sub writing { my ($name) = @_; return [ 'INSERT INTO effects (name) VALUES ($1)', $name ] }

sub outcome
{
	my ($name, $outcome, %fields) = @_;

	return { event_id => uuid_of($name), attempt => 1, outcome => $outcome, %fields };
}

sub failing { my @outcomes = @_; return [ $FAIL, 'billing', JSON::PP->new->ascii->encode(\@outcomes) ] }

# Begins a case with these messages, of which the first ones of their aggregates are received.
sub received
{
	my @names = @_;

	send_groups($_, ['ROLLBACK']) foreach $slot, $control;
	new_queue();
	put(@names);
	return send_groups($control, receiving());
}

sub messages
{
	my ($columns) = @_;

	return sql("SELECT string_agg(concat_ws('|', (message).aggregate_id, $columns), ' ' ORDER BY id)
		FROM outbox.queued_message");
}

sub check_commit
{
	is(result_of($control, [$START]), 't', "$login: a worker may start and listen");
	received(qw(a/1 a/2));
	send_groups($slot, ["SET lock_timeout = '7s'"], beginning('a/1'));
	is(result_of($slot, ['SHOW lock_timeout']), '7s', "$login: the handler keeps its lock_timeout");
	is(state_of($slot, writing('a/1'), [$COMMIT]), 'ok', "$login: an attempt commits");
	is(result_of($slot, failing(outcome('a/1', 'retry', error => 'lost'))), 0, "$login: a later Fail does nothing");
	is(drain(), 'a/1 a/2', "$login: each message has one effect");
	return;
}

sub check_timeout
{
	my $role = result_of($control, ['SELECT current_user']);
	my $hanging = $node->background_psql('postgres', on_error_stop => 0, extra_params => [ '-U', $login ]);

	received(qw(a/1 b/1));
	send_groups($slot, beginning('b/1', -2**40));
	$hanging->query_until(qr/begun/, "BEGIN; SELECT outbox.begin_attempt('billing', ARRAY[id_of('a/1')], 5);
		INSERT INTO effects (name) VALUES ('a/1');\n\\echo begun\nSELECT pg_sleep(3600);\n");
	ok(wait_until(30, sub { result_of($control, [ $RUNNING, [ 5, 6 ] ]) eq '5|0' && sql(
		q{SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'}) }),
		"$login: an attempt in a statement is not idle, and an unknown key has no row");
	ok(wait_until(30, sub { result_of($control, [ $RUNNING, [ -2**40 ] ]) =~ /^-1099511627776\|[1-9]/ }),
		"$login: one that waits for its client is idle");
	is(state_of($control, failing(outcome('a/1', 'retry', error => 'late'))), '55P03', "$login: Fail does not hang");
	is(result_of($control, ['ROLLBACK; BEGIN'], [ $TERMINATE, [ 5, 6 ] ], ['SELECT current_user; COMMIT']), "1 $role",
		"$login: the hanging attempt is told to end, and the caller keeps its role");
	ok(wait_until(30, sub { result_of($control, failing(outcome('a/1', 'retry', error => 'late'))) eq '1' }),
		"$login: then its message goes back");
	is(state_of($slot, writing('b/1'), [$COMMIT]), 'ok', "$login: the other attempt goes on");
	is(effects(), 'b/1', "$login: and only that has an effect");
	is(result_of($control, [ $RUNNING, [ 5, -2**40 ] ]), '', "$login: ended attempts are not listed");
	$hanging->{run}->kill_kill;
	return;
}

sub check_read_only
{
	my @as_login = (extra_params => [ '-U', $login ]);
	my $ending = "\\set VERBOSITY sqlstate\n$END_READ_ONLY";

	is(($node->psql('postgres', $ending, @as_login))[2], '', "$login keeps a session that can write");
	like(($node->psql('postgres', "SET default_transaction_read_only = on;\n$ending", @as_login))[2],
		qr/FATAL: +57P01/, '... and ends a read-only one');
	return;
}

sub check_seal
{
	received('a/1');
	send_groups($slot, beginning('a/1'), writing('a/1'));
	is(state_of($slot, ['COMMIT']), '2D000', "a handler's COMMIT fails");
	is(state_of($slot, [$COMMIT]), '34000', 'and so does Commit after it');
	send_groups($slot, beginning('a/1'), writing('a/1'), ['ROLLBACK; BEGIN'], writing('stray'));
	is(state_of($slot, [$COMMIT]), '34000', 'Commit fails in a transaction that the handler has begun');
	send_groups($slot, ['ROLLBACK'], beginning('a/1'), writing('a/1'), ['SELECT 1 / 0']);
	is(state_of($slot, [$COMMIT]), '25P02', 'and after an error that the handler has caught');
	is(result_of($slot, failing(outcome('a/1', 'release'))), 1, 'the message is still there to be given back');
	is(effects(), '', 'and has had no effect');

	receive();
	is(state_of($slot, beginning('a/1'), ['SAVEPOINT s; ROLLBACK TO s'], writing('a/1'), [$COMMIT]), 'ok',
		'a savepoint leaves the seal alone');
	received('b/1');
	is(state_of($slot, ["BEGIN; SELECT outbox.begin_attempt('billing', ARRAY[id_of('b/1')], 1, seal => false); COMMIT"]),
		'ok', 'without the seal, a plain COMMIT works');
	is(messages('attempts'), '', 'and settles the message');
	return;
}

sub check_begin
{
	my %state_of = (
		q{'billing', NULL, 1} => '22004', q{'billing', '{NULL}', 1} => '22004', q{'billing', '{}', 1} => '22023',
		q{NULL, ARRAY[id_of('a/1')], 1} => '22004', q{'billing', ARRAY[id_of('a/1')], NULL} => '22023',
		q{'billing', ARRAY[id_of('a/1'), id_of('a/1')], 1} => '22023',
		q{'billing', ARRAY[[id_of('a/1')]], 1} => '22023', q{'nowhere', ARRAY[id_of('a/1')], 1} => '42704',
		q{'foreign', ARRAY[id_of('a/1')], 1} => '42501', q{'billing', ARRAY[id_of('a/2')], 1} => 'OBQ01',
		q{'billing', ARRAY[id_of('a/1'), id_of('gone')], 1} => 'OBQ01');

	received(qw(a/1 a/2 b/1));
	sql(q{SET ROLE other; SELECT outbox.subscribe_queue('OUTBOX', 'foreign');
		SELECT outbox.put_message('foreign', 'order', 'f', '1', '{}', id_of('a/1'));
		SELECT FROM outbox.receive('foreign', 1, '1 hour')});
	is(state_of($slot, ["SELECT outbox.begin_attempt($_)"]), $state_of{$_}, "begin_attempt($_) fails")
	  foreach sort keys %state_of;
	is(state_of($slot, [ $FAIL, 'foreign', failing(outcome('a/1', 'release'))->[2] ]), '42501',
		"another role's message cannot be given back");
	is(messages('leased'), 'a|t a|f b|t f|t', 'these calls change nothing');
	sql(q{SELECT outbox.unsubscribe('OUTBOX', 'foreign', forget => true)});

	send_groups($slot, ['ROLLBACK'], beginning('a/1', 1));
	is(state_of($control, beginning('b/1', 1)), '22023', 'a key that is in use is refused');
	is(state_of($control, ['ROLLBACK'], beginning('a/1', 2)), '55P03', 'Begin does not wait long for another attempt');
	is(sql('SELECT pg_try_advisory_lock(1)'), 't', "a key is no lock of the application");

	received();
	put(qw(a/1 b/1 a/2));
	send_groups($control, [ $RECEIVE =~ s/receive/receive_many/r, 'billing', 100, '1 hour' ]);
	is(state_of($slot, beginning('a/1 b/1 a/2'), [$COMMIT]), 'ok', 'an attempt can take a batch');
	is(messages('attempts'), '', 'all of which is settled');

	received();
	put(qw(a/1 a/2 a/3));
	is(state_of($slot, [q{BEGIN; SELECT outbox.begin_attempt('billing', ARRAY[event_id], 1)
		FROM outbox.receive('billing')}]), '25000', 'Begin refuses the transaction of Receive');
	send_groups($slot, ['ROLLBACK'], [ $RECEIVE =~ s/receive/receive_many/r, 'billing', 2, '1 hour' ]);
	is(state_of($slot, beginning('a/2')), 'OBQ01', 'a later message of a batch cannot overtake');
	send_groups($slot, ['ROLLBACK'], beginning('a/1'), [$COMMIT]);
	is(receive(), '', 'it keeps its lease when the first one is settled alone');
	is(state_of($slot, beginning('a/2'), [$COMMIT]), 'ok', 'and can then begin');
	is(receive(), 'a/3', 'after which the next one is due');
	return;
}

sub check_trace
{
	my $enqueue = q{SELECT outbox.enqueue('order', 't', '1', '{}') IS NULL;
		SELECT headers ->> 'traceparent' FROM outbox.enqueued_events()};

	received('a/1');
	is(result_of($slot, beginning('a/1', 1, $TRACE), [$enqueue], ['ROLLBACK']), " f $TRACE", 'events get the trace');
	foreach my $invalid (undef, '', 'nonsense', uc($TRACE), "$TRACE\n", $TRACE =~ s/-\w{16}-/-0000000000000000-/r)
	{
		is(result_of($slot, beginning('a/1', 1, $invalid), [$enqueue], ['ROLLBACK']), ' f ', 'an invalid one is ignored');
	}
	return;
}

sub check_outcomes
{
	my $state = q{attempts, leased, parked, due_at > now() + '30 min', last_error};
	my @invalid = (
		[ '22023', 'finish' ], [ '22023', undef ], [ '22023', 'retry' ], [ '22023', 'park' ], [ '22004', 'snooze' ],
		[ '22023', 'release', wait_ms => -1 ], [ '22023', 'snooze', wait_ms => 361 * 86_400_000 ],
		[ '22004', 'release', attempt => undef ], [ '22P02', 'release', event_id => 'x' ]);

	received(map { "$_/1" } qw(retry wait park snooze release stale));
	foreach my $case (@invalid)
	{
		my ($code, @outcome) = @$case;

		is(state_of($slot, failing(outcome('release/1', 'release'), outcome('retry/1', @outcome))), $code,
			"an invalid outcome is refused: @{[ map { $_ // 'null' } @outcome ]}");
	}
	is(state_of($slot, [ $FAIL, 'billing', $_ ]), '22023', 'so is what is no array of objects') foreach undef, '{}', '[1]';
	is(state_of($slot, [ $FAIL, 'billing', '[' ]), '22P02', 'or no JSON');
	is(sql('SELECT bool_and(leased) FROM outbox.queued_message'), 't', 'an error undoes the whole call');

	is(result_of($slot, failing(
		outcome('retry/1', 'retry', error => 'no'), outcome('wait/1', 'retry', error => 'later', wait_ms => 3_600_000),
		outcome('park/1', 'park', error => 'never', wait_ms => -1), outcome('snooze/1', 'snooze', wait_ms => 3_600_000),
		outcome('release/1', 'release', error => 'unused'), outcome('stale/1', 'release', attempt => 2),
		outcome('gone/1', 'release'))), 5, 'Fail counts the messages that have gone back');
	is(messages($state) =~ s/(snooze\|0\|f\|f\|t)\|.*?(?= release)/$1/r,
		'retry|1|f|f|f|no wait|1|f|f|t|later park|1|f|t|never snooze|0|f|f|t release|0|f|f|f stale|1|t|f|t',
		'each has its outcome');

	received(qw(a/1 b/1));
	send_groups($slot, failing(outcome('a/1', 'retry', error => "caf\x{e9}")));
	send_groups($slot, failing(outcome('b/1', 'retry', error => "a\0b \x{d800} \\u0000")));
	is(messages(q{replace(last_error, chr(233), 'E')}), 'a|cafE b|a?b ? \u0000',
		'only characters that cannot be stored are lost');
	return;
}

sub check_joined_groups
{
	received(qw(a/1 b/1 c/1 d/1 a/2));
	send_groups($slot, beginning('a/1'));
	like(result_of($slot, writing('a/1'), [$COMMIT], receiving(), beginning('b/1', 2)), qr/^[-\w]+\|2\|order\|a\|/,
		'a write, Commit, Receive and Begin share a round trip');
	is(state_of($slot, failing(outcome('b/1', 'release')), receiving(), beginning('c/1', 3)), 'ok', 'and so does Fail');
	is(state_of($slot, writing('c/1'), [$COMMIT], beginning('a/1', 4)), 'OBQ01', 'Begin can fail after Commit');
	is(effects(), 'a/1 c/1', 'which stands');
	send_groups($slot, failing(outcome('a/1', 'release')), beginning('d/1', 5));
	is(state_of($slot, writing('d/1'), ['SELECT 1 / 0'], [$COMMIT], beginning('a/2', 6)), '22012', 'a write can fail');
	is(state_of($slot, failing(outcome('d/1', 'retry', error => 'no')), beginning('a/2', 6), writing('a/2'), [$COMMIT]),
		'ok', 'then the next message can still begin');
	is(effects() . ', ' . messages('attempts, leased'), 'a/1 c/1 a/2, b|1|t d|1|f', 'no effect is lost or repeated');
	return;
}

sub check_start
{
	foreach my $limited ("ROLE $login", 'DATABASE postgres')
	{
		sql("ALTER $limited CONNECTION LIMIT 50");
		is(result_of($control, [$START]), 'f', "a worker may not listen under a limit of $limited");
		sql("ALTER $limited CONNECTION LIMIT -1");
	}
	sql('REVOKE EXECUTE ON FUNCTION outbox.listen FROM app');
	is(result_of($control, [$START]), 'f', 'or without the privilege');
	foreach my $function (qw(receive_many take refuse_commit park_message terminate_attempts))
	{
		sql("REVOKE EXECUTE ON FUNCTION outbox.$function FROM app");
		my $answer = send_groups($control, [$START]);

		like("$answer->{sqlstate} $answer->{error}", qr/^42501 .*execute outbox\.$function\(\)\./s,
			"it may not start without $function()");
		sql($answer->{error} =~ /HINT: .*(SELECT .*;)/);
	}
	is(result_of($control, [$START]), 't', 'the hint cures that');
	return;
}

sub check_enqueued_events
{
	my $list = [q{SELECT string_agg(aggregate_id, ' ') FROM outbox.enqueued_events()}];
	my $enqueue = q{SELECT FROM outbox.enqueue('order', $1, '1', '{}')};

	sql(q{CREATE TABLE items (id integer PRIMARY KEY); GRANT INSERT ON items TO app;
		SELECT outbox.capture('items', 'item')});
	send_groups($slot, [ $enqueue, 'earlier' ]);
	is(result_of($slot, ['BEGIN'], $list), '', 'a new transaction has no events');
	send_groups($slot, [ $enqueue, 'first' ], ['SAVEPOINT s'], [ $enqueue, 'undone' ], ['ROLLBACK TO s'],
		[ $enqueue, 'released' ], ['RELEASE s; INSERT INTO items VALUES (7); SAVEPOINT s'], [ $enqueue, 'open' ]);
	send_groups($control, [ $enqueue, 'committed' ]);
	send_groups($control, ['BEGIN'], [ $enqueue, 'parallel' ]);
	is(result_of($slot, $list), 'first released 7 open', 'it lists its own, with savepoints and captures, in order');
	is(result_of($control, $list, ['ROLLBACK']), 'parallel', 'and so does a parallel one');
	send_groups($slot, ['COMMIT']);
	is(result_of($slot, $list), '', 'after the commit there are none');

	sql(q{SELECT outbox.revoke_reader('app')});
	is(state_of($slot, $list), '42501', 'a mere producer gets an error');
	sql('GRANT EXECUTE ON FUNCTION outbox.enqueued_events, outbox.enqueued_positions TO app');
	is(state_of($slot, $list), '42501', 'even if it may execute the function');
	return;
}

is(scalar @printed, 8, 'the page has no statements but these');
prepare_queue($node);
sql(q{ALTER ROLE app LOGIN; CREATE ROLE service LOGIN NOINHERIT IN ROLE app; ALTER ROLE service SET role = app;
	CREATE ROLE other; SELECT outbox.grant_consumer('other')});
foreach my $role (qw(app service))
{
	$login = $role;
	($slot, $control) = map { OutboxNpgsql->new($node, $role) } 1 .. 2;
	check_commit();
	check_timeout();
	check_read_only();
}
check_seal();
check_begin();
check_outcomes();
check_joined_groups();
check_start();
sql(q{SELECT outbox.grant_producer('app'), outbox.grant_reader('app')});
check_trace();
check_enqueued_events();

# The kit has queues only in UTF8.
sql(q{CREATE DATABASE ascii TEMPLATE template0 ENCODING SQL_ASCII LOCALE 'C'}) if !with_kit();
with_kit() or is(
	$node->safe_psql(
		'ascii', q{
		CREATE EXTENSION outbox;
		SELECT FROM outbox.subscribe_queue('OUTBOX', 'q');
		SELECT FROM outbox.put_message('q', 'a', '1', 'e', '{}');
		SELECT FROM outbox.receive('q');
		SELECT FROM outbox.queued_message m, outbox.give_back_many('q',
			format('[{"event_id": "%s", "attempt": 1, "outcome": "retry", "error": "caf\\u00e9"}]', (m.message).event_id));
		SELECT last_error FROM outbox.queued_message}) =~ s/^\n+//r,
	'caf?', 'SQL_ASCII records an error with a character that it cannot convert');

check_no_crash($node);
done_testing();
