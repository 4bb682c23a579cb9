# Retrying, parking, discarding, redriving and pausing from the screen of outbox-top, as each kind of role.

use strict;
use warnings;

use Digest::MD5 qw(md5_hex);
use OutboxQueue;
use OutboxTest;
use OutboxTop;
use Test::More;

my $nats = OutboxNats->start(max_payload => 4096);
my $node = queue_server(nats => $nats, extra => "outbox.poison_policy = block\noutbox.max_attempts = 1\n");
my $relay = relay_node();

prepare_queue($node);
sql('ALTER ROLE app LOGIN');
foreach my $server (with_kit() ? ($node, $relay) : $node)
{
	$server->safe_psql('postgres', q{
		CREATE ROLE operator LOGIN; SELECT outbox.grant_operator('operator');
		CREATE ROLE monitor LOGIN; SELECT outbox.grant_monitor('monitor');
		CREATE ROLE reader LOGIN; SELECT outbox.grant_monitor('reader'), outbox.grant_reader('reader');
		CREATE ROLE neighbour LOGIN; SELECT outbox.grant_consumer('neighbour')});
}

sub uuid { my ($name) = @_; return join('-', unpack('A8 A4 A4 A4 A12', md5_hex($name))) }

# Each stored message, with "!" if it is parked, and with "~" if it is the first of its aggregate and not due yet.
sub states
{
	return sql(q{
		SELECT string_agg(concat((m.message).aggregate_id, '/', (m.message).event_type,
		                         CASE WHEN m.id IN (SELECT id FROM outbox.parked_messages) THEN '!'
		                              WHEN m.due_at > now() + interval '30 min' THEN '~' END), ' ' ORDER BY m.id)
		FROM outbox.queued_message m});
}

# A new queue with these messages, of which the first of each aggregate has failed, and comes again in an hour.
sub failing
{
	my @names = @_;

	new_queue(q{subject => 'outbox.order.>'});
	put(@names);
	give_back($_, 1, q{'the card is SECRET'}, q{'1 hour'}) foreach split(' ', receive());
	return;
}

sub park { my ($name) = @_; return app("SELECT outbox.park_message('billing', @{[ id_of($name) ]})") }

sub on_parked
{
	my ($function, $name) = @_;

	return "SELECT outbox.$function(stream, durable, id) FROM outbox.parked_messages WHERE event_id = " . id_of($name);
}

my ($a1, $a2, $b1, $c1) = map { uuid($_) } qw(a/1 a/2 b/1 c/1);
my $changed = words('Nothing was changed: this event has been handled, retried, parked or discarded meanwhile.');

foreach my $role (qw(app operator))
{
	note "as $role";
	failing(qw(a/1 a/2 a/3 b/1 b/2 c/1));
	open_top($node, $role, qw(-v failing));
	shows(qr/Messages failing 3  parked 0/, 'the header counts the failing messages');

	choose($a1, 'failing');
	press('P', words('Park this message?', $a1, 'order a', 'OUTBOX/billing', 'later messages', 'y yes'), 'P asks');
	press('n', qr/^SUBSCRIPTION/m, 'n goes back');
	is(states(), 'a/1~ a/2 a/3 b/1~ b/2 c/1~', 'and changes nothing');
	press('Py', qr/Park this message/, 'a y that comes before the question');
	wait_for_refresh();
	is(states(), 'a/1~ a/2 a/3 b/1~ b/2 c/1~', 'confirms nothing');
	press('y', words('failing 2 parked 3', "Parked event $a1."), 'y parks, and the header follows');
	is(states(), 'a/1! a/2! a/3! b/1~ b/2 c/1~', 'with the messages behind it');

	choose($a1, 'parked');
	press('P', qr/This message is parked already/, 'it is not parked twice');
	press('R', words('Retry this message now?', $a1, 'behind it 2 parked messages'), 'R names those behind it');
	unlike(terminal()->screen, qr/retry all/, 'and offers no more if there is no more');
	press('y', words("3 messages will be tried, from event $a1 on."), 'y retries');
	is(drain(), 'a/1 a/2 a/3', 'that aggregate, in order');

	choose($b1, 'failing');
	press('D', words('Discard this message?', $b1, 'never handled', 'goes on'), 'D asks about a failing message');
	press('y', words("Discarded event $b1.", 'SUBSCRIPTION'), 'y discards it');
	is(states(), 'b/2 c/1~', 'and parks nothing');

	give_back(receive(), 1, q{'no'}, q{'1 hour'});
	put('b/3');
	park('b/2');
	choose(uuid('b/2'), 'parked');
	press('D', words('Discard this message?', 'stay parked'), 'D asks about a parked message');
	press('y', words('Discarded event', 'Retry the 1 message behind it?', uuid('b/3')), 'and then about the rest');
	press('n', qr/^SUBSCRIPTION/m, 'which can be declined');
	is(states(), 'c/1~ b/3!', 'so that it stays parked');
	choose(uuid('b/3'), 'parked');
	pass('and listed');

	choose($c1, 'failing');
	press('R', words($c1, 'a retry all 1 parked'), 'R asks about a failing message');
	press('y', words("1 message will be tried, from event $c1 on."), 'and retries it');
	is(drain(), 'a/1 a/2 a/3 c/1', 'at once, and no other');

	failing(qw(a/1 a/2 a/3 b/1 b/2 c/1));
	park($_) foreach qw(a/1 b/1 c/1);
	choose($a1, 'parked');
	press('D', words($a1, 'behind it 2', 'stay parked'), 'D asks about a parked message');
	press('y', words('Retry the 2 messages behind it?', $a2), 'and offers to retry those behind it');
	press('y', words("2 messages will be tried, from event $a2 on."), 'y does that');
	is(drain(), 'a/2 a/3', 'without the discarded one');
	choose($b1, 'parked');
	press('R', words('a retry all 3 parked messages of the queue'), 'R offers to retry all');
	press('a', words('Retry all 3 parked messages?', 'OUTBOX/billing'), 'which has a question of its own');
	is(states(), 'b/1! b/2! c/1!', 'and waits for it');
	press('y', words('failing 2 parked 0', '3 messages will be tried again.'), 'y retries all');
	is(states(), 'b/1 b/2 c/1', 'so none is parked');
}

note 'messages that name no aggregate';
failing(qw(a/1 a/2 b/1));
sql('UPDATE outbox.queued_message SET message.aggregate_type = NULL');
park($_) foreach qw(a/1 b/1);
choose($a1, 'parked');
press('D', words($a1, 'Any messages behind it stay parked'), 'D does not guess which messages are behind it');
press('y', words("Discarded event $a1.", 'SUBSCRIPTION'), 'and offers no retry');
is(states(), 'a/2! b/1!', 'so the others stay parked');

note 'a queue with partitions';
sql(q{SELECT outbox.unsubscribe('OUTBOX', 'billing', forget => true)});
app(q{SELECT outbox.subscribe_queue('PARTS', 'billing', partitions => 2, max_attempts => 1)});
put(qw(a/1 b/1));
sql(q{UPDATE outbox.queued_message SET subscription = (SELECT id FROM outbox.subscription WHERE stream = 'PARTS_1')
	WHERE event_id = id_of('b/1')});
give_back($_, 1, q{'no'}) foreach split(' ', receive());
shows(qr{^PARTS_1/bill}m, 'a message of the second partition');
choose($b1, 'parked');
press('R', words($b1, 'retry all 2 parked'), 'R counts those of all partitions');
press('a', qr/Retry all 2/, 'a asks');
press('y', qr/2 messages will be tried again/, 'and y retries them');
sql(q{SELECT outbox.unsubscribe('PARTS', 'billing', forget => true)});

note 'a colleague acts between the question and the y';
foreach my $case (
	[ 'D', 'parked', on_parked('discard_parked', 'a/1'), 'a/2! b/1! c/1~' ],
	[ 'R', 'parked', on_parked('discard_parked', 'a/1'), 'a/2! b/1! c/1~' ],
	[ 'D', 'parked', on_parked('retry_parked', 'a/1'), 'a/1 a/2 b/1! c/1~' ],
	[ 'D', 'failing', "SELECT outbox.park_message('billing', '$a1')", 'a/1! a/2! b/1! c/1~' ],
	[ 'P', 'failing', q{SELECT outbox.erase_received('order', 'a')}, 'b/1! c/1~' ])
{
	my ($key, $state, $statement, $expected) = @$case;

	failing(qw(a/1 a/2 b/1 c/1));
	park($_) foreach 'b/1', $state eq 'parked' ? 'a/1' : ();
	wait_for_refresh();
	choose($a1, $state);
	press($key, words($a1, "$state, after 1 attempt"), "$key on a $state message");
	sql($statement);
	wait_for_refresh();
	shows(words($a1, 'y yes'), 'the question holds on to its event');
	press('y', $changed, 'y says that it has changed');
	is(states(), $expected, 'and does nothing to any message');
}

failing(qw(a/1 a/2));
wait_for_refresh();
choose($a1, 'failing');
press('P', words('Park this message', $a1), 'a row is chosen');
press('y', qr/$a1 +parked/, 'and parked');
sql(on_parked('discard_parked', 'a/1'));
shows(qr/$a2 +parked.*Your row has gone/s, 'a colleague discards it, and leaves its follower in its place');
press('D?', qr/^Keys/m, 'D asks nothing about that one');
press('?jD', words('Discard this message?', $a2), 'until it is chosen');
press('n', qr/^SUBSCRIPTION/m, 'back');

# A lock makes a refresh take two seconds. The interval is 0.2 s, so only the rest can delay the next one.
{
	my $refresh = q{FROM pg_stat_activity WHERE query LIKE 'SET TRANSACTION READ ONLY%'};
	my $locker = $node->background_psql('postgres');

	$locker->query_safe('BEGIN; LOCK outbox.queued_message');
	wait_for_query($node, 'postgres',
		"SELECT wait_event_type = 'Lock' AND query_start < now() - interval '2 s' $refresh");
	my $began = sql("SELECT query_start $refresh");
	$locker->quit;
	wait_for_query($node, 'postgres', "SELECT query_start > '$began' $refresh");
	is(sql("SELECT query_start > timestamptz '$began' + interval '3.9 s' $refresh"), 't',
		'the server gets a rest after a slow refresh');
}

note 'locks';
failing(qw(a/1 b/1));
park('b/1');
my $holder = $node->background_psql('postgres');
$holder->query_safe('BEGIN; SELECT FROM outbox.queued_message FOR UPDATE');
choose($a1, 'failing');
press('D', qr/Discard this message/, 'D on a message that a handler has');
press('y', words('Nothing was changed: a handler or another session has this message'), 'does not wait');
choose($b1, 'parked');
press('R', words('Retry this message', $b1), 'R on a locked, parked message');
press('y', words('Nothing was changed:', 'lock timeout', 'Try again.'), 'gives up soon');
$holder->query_safe('ROLLBACK; BEGIN; LOCK outbox.discarded_message');
choose($a1, 'failing');
press('D', words('Discard this message', $a1), 'D on a message that is free');
press('y', words('Nothing was changed:', 'lock timeout'), 'if the discard fails');
$holder->query_safe('ROLLBACK');
is(states(), 'a/1~ b/1!', 'the message stays as it was');

note 'the cursor';
choose($b1, 'parked');
shows(qr/^aggregate +order b$/m, 'the cursor is on a row');
sql(q{UPDATE outbox.queued_message SET attempts = 9 WHERE NOT parked});
shows(qr/$a1.*$b1/s, 'another row moves above it');
press('R', words('Retry this message', $b1), 'the cursor has stayed with its event');

note 'the connection';
sql(q{ALTER ROLE operator NOLOGIN; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'operator'});
shows(qr/NO DATA/, 'the connection is lost during a question');
press('y', qr/Nothing was changed/, 'y is refused');
sql('ALTER ROLE operator LOGIN');
shows(qr/\A(?![^\n]*NO DATA)outbox-top/, 'and after a new connection');
is(states(), 'a/1~ b/1!', 'it is not made up for');

note 'who sees and does what';
my $who_may = words("Only role app and readers (outbox.grant_reader) may read the error's text.");
foreach my $role (qw(operator monitor))
{
	open_top($node, $role, qw(-v failing));
	shows($who_may, "$role is told who may read the error");
	press('enter', words('last_error', 'Only role app', 'payload Only role app and readers'), 'and the payload');
	unlike(terminal()->raw, qr/SECRET/, 'and does not get them');
}
press('escape', qr/^SUBSCRIPTION/m, 'back');
foreach my $key (qw(R P D))
{
	press('?', qr/^Keys/m, 'a key clears the last answer');
	press("?$key", words('Your role may only read.', 'operators'), "a monitor's $key says who may act");
}
unlike(terminal()->screen, qr/R retry/, 'and it is not offered');
is((plain_top($node, qw(app -v failing)))[0], 0, 'plain output takes no keys');
is(states(), 'a/1~ b/1!', 'neither has changed anything');
foreach my $role (qw(app reader))
{
	open_top($node, $role, qw(-v failing));
	foreach my $row ([ $a1, 'failing' ], [ $b1, 'parked' ])
	{
		choose(@$row);
		press('enter', words($row->[0], 'the card is SECRET', 'payload {}'), "$role reads a $row->[1] message");
		press('escape', qr/^SUBSCRIPTION/m, 'back');
	}
	unlike(terminal()->raw, qr/Only role/, 'without being told of others');
}
sql(q{SET ROLE neighbour; SELECT outbox.subscribe_queue('OUTBOX', 'shipping', subject => 'outbox.parcel.>')});
open_top($node, 'neighbour');
shows(qr/failing 0  parked 0.*^\(none\)/ms, "a consumer starts with its failing messages, and sees no other role's");
press("\t", qr{^OUTBOX/shipping }m, 'Tab goes to its queues');
press('8', qr/This view needs outbox.grant_monitor/, 'another view says who may see it');
unlike(terminal()->raw, qr/billing|events flow/, 'it is told nothing of other queues, or of the health');
sql(q{SELECT outbox.grant_monitor('neighbour')});
open_top($node, qw(neighbour -v failing));
choose($b1, 'parked');
press('D', qr/Discard this message/, "a monitor that is a consumer too gets the question for another role's queue");
press('y', qr/Nothing was changed: .*(?:role|permission)/, "and the server's refusal");
is(states(), 'a/1~ b/1!', 'so it has only its own rights');
sql(q{SELECT outbox.unsubscribe('OUTBOX', 'shipping', forget => true)});

sql('CREATE ROLE analyst LOGIN IN ROLE pg_read_all_data');
like((plain_top($node, 'analyst'))[2], qr/grant_monitor/, 'a role that only reads all tables is told what it lacks');

if (with_kit())
{
	open_top($node, 'monitor');
	shows(qr/\(source\).*^Waiting 0  Messages failing 1  parked 1.*on the sidecar.*^SUBSCRIPTION/ms, 'a source');
	press('8', qr/^warning +messages_parked/m, 'has its health');
	press('9', qr{^OUTBOX/billing }m, 'and its queues');
	press('4', words('This view is on the sidecar'), 'and says where the other views are');
	is_deeply([ map { s/,.*//sr } plain_top($node, qw(monitor -v relays)) ],
		[ 2, '', 'outbox-top: This view is on the sidecar' ], 'also in a pipe');
	open_top($relay, qw(monitor -v failing));
	shows(qr/^Queues are on the source$/m, 'the sidecar does not claim that nothing fails');
	press('9', qr{^OUTBOX/billing +active(?: +\S+){4} +-(?: |$)}m, 'or that its queue has parked nothing');
}

note "users' text";
my $hostile = q{E'\033[2J\033]0;x\007' || U&'\009B6n\202E\2066\061C' || $$'; DROP TABLE effects; --%s%n\$$};
my $defused = q{?[2J?]0;x??6n???'; DROP TABLE effects; --%s%n\\};
my $queue = q{$$it's;--$1$$};
new_queue(q{subject => 'outbox.none.>'});
app(qq{
	SELECT outbox.subscribe_queue('OUTBOX', $queue, subject => 'outbox.odd.>', max_attempts => 1);
	SELECT outbox.put_message($queue, 'odd', $hostile, $hostile, to_jsonb($hostile), id_of(name))
	FROM unnest('{a/1, a/2}'::text[]) name;
	SELECT outbox.put_message($queue, 'odd', 'large', 'e', to_jsonb(repeat(U&'\\00E9', 500000)), id_of('b/1'))});
sql(qq{SELECT outbox.enqueue_bytes('odd', 'binary', 'e', '\\x1b5b324aff00c3'::bytea || repeat('x', 300)::bytea,
	event_id => id_of('c/1'))});
stored(4);
app(qq{SELECT outbox.give_back($queue, event_id, attempt, $hostile) FROM outbox.receive($queue, 10)});
open_top($node, qw(app -v failing));
choose($b1, 'parked');
press('enter', words('payload (cut short: the first 1999 of 1000002 bytes)', "\"\x{e9}\x{e9}"), 'a large payload');
press('escape', qr/^SUBSCRIPTION/m, 'back');
choose($c1, 'parked');
press('enter', words('(binary, cut short: the first 128 of 307 bytes) 1b 5b 32 4a ff 00 c3 78'), 'a binary payload');
press('escape', qr/^SUBSCRIPTION/m, 'back');
choose($a1, 'parked');
press('enter', words("aggregate_id $defused", "last_error $defused", 'payload', '?6n???'), 'hostile text is shown');
press('D', words($a1, "odd $defused", q{OUTBOX/it's;--$1}), 'also in a question, from the details');
press('y', words('Retry the 1 message behind it?', $a2), 'it is found as a parameter');
press('y', qr/1 message will be tried/, 'and acted on');
is(sql('SELECT count(*) FROM outbox.parked_messages') . effects(), 2, 'and on nothing else');
my $controls = qr/\e\]|\a|\xc2[\x80-\x9f]|\xe2\x80\xae|\xe2\x81\xa6|\xd8\x9c|\xff/;
unlike(terminal()->raw, $controls, 'none of it has reached the terminal');
unlike((plain_top($node, qw(app -v failing)))[1], qr/$controls|\e|xxx/, 'or a pipe, which gets no payload');
sql("SELECT outbox.unsubscribe('OUTBOX', $queue, forget => true)");

note 'a broken handler beside another queue';
new_queue(q{subject => 'outbox.order.>'});
app(q{SELECT outbox.subscribe_queue('OUTBOX', 'mailing', subject => 'outbox.mail.>')});
foreach my $batch ([ 'billing', 1, 410 ], [ 'mailing', 411, 412 ], [ 'billing', 413, 413 ])
{
	my ($name, $first, $last) = @$batch;

	app(qq{
		SELECT outbox.put_message('$name', 'order', i::text, 'e', '{}', id_of(i::text))
		FROM generate_series($first, $last) i;
		SELECT outbox.give_back('$name', event_id, attempt, 'no', '1 hour') FROM outbox.receive('$name', 410);
		SELECT outbox.park_message('$name', id_of(i::text)) FROM generate_series($first, $last) i WHERE i % 2 = 0});
}
my $named = sql(q{SELECT substring(detail FROM 'event (\S+)') FROM outbox.health()
	WHERE reason = 'subscription_failing' AND detail ~ 'billing'});
foreach my $role (qw(app operator))
{
	my $listed = (plain_top($node, $role, qw(-v failing)))[1];
	my %rows;

	$rows{"$1 $2"}++ while $listed =~ m{^OUTBOX/(\w+) +\S{36} +(\w+) }mg;
	is_deeply(\%rows,
		{ 'billing failing' => 200, 'billing parked' => 200, 'mailing failing' => 1, 'mailing parked' => 1 },
		"for $role, each queue has its own limit");
	like($listed, qr/^Failing:$/m, 'and a pipe has its usual heading');
	unlike($listed, qr/$named/, 'which has the event that health() names');
	open_top($node, $role, qw(-v failing));
	shows(words('11 more not listed. Press /'), 'the screen tells of the rest');
	press("/qD'%s", words('(none)', "Event id: qD'%s_"), 'what is typed after / is neither a command nor SQL');
	press('escape', qr/11 more not listed.*q quit/s, 'Esc cancels');
	press('/' . uc(substr($named, 0, 8)) . "x\x7f\r", qr/\A(?!.*not listed).*$named.*R retry/s, '/ finds that event');
	press('R', words('Retry this message now?', $named), 'for an action');
	press('n', qr/Esc back/, 'the search outlasts the question');
	press('escape', qr/11 more not listed/, 'until Esc');
}
sql(q{SELECT outbox.unsubscribe('OUTBOX', 'mailing', forget => true)});

note 'snoozed messages, and a large backlog';
failing('a/1');
app(q{SELECT outbox.put_message('billing', 'order', i::text, 'e', '{}') FROM generate_series(1, 250) i;
	SELECT outbox.snooze_message('billing', event_id, attempt, '1 hour') FROM outbox.receive('billing', 250)});
sql('ALTER TABLE outbox.queued_message SET (autovacuum_enabled = off)');
# A screen counts the messages until the statistics know of them, and its session may report those reads much later.
close_top();
wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'operator'});
flood($node, 21_000);
wait_for_query($node, 'postgres', q{SELECT pg_stat_get_live_tuples('outbox.queued_message'::regclass) > 21000});
my $reads = q{SELECT sum(pg_stat_get_tuples_returned(oid)) FROM pg_class WHERE relname ^@ 'queued_message'};
foreach my $role (qw(app monitor))
{
	my $before = sql($reads);
	my $listed = (plain_top($node, $role, qw(-v failing)))[1];

	like($listed, qr/Messages failing 1  parked 0.*$a1 +failing /s, "for $role, snoozed messages hide no failing one");
	is(scalar(() = $listed =~ / waiting +0 /g), 200, 'and are listed as waiting');
	plain_top($node, $role, qw(-v subscriptions));
	wait_for_query($node, 'postgres', "SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = '$role'");
	cmp_ok(sql($reads) - $before, '<', 21_000, "for $role, no refresh reads the backlog")
	  or diag(sql(q{SELECT relname, pg_stat_get_numscans(oid), pg_stat_get_tuples_returned(oid)
	                FROM pg_class WHERE relname ^@ 'queued_message'}));
}

sql(q{UPDATE outbox.queued_message SET failed_at = now() - interval '1 hour', last_error = 'old', attempts = 1
	WHERE id < 0});
open_top($node, qw(app -v failing));
shows(qr/20,851 more not listed.*^error +old$/ms, 'the whole backlog has failed');
press('/' . substr($a1, 0, 13) . "\r", words($a1, 'not read, because', 'R retry'), 'a later error is not searched for');
close_top();

note 'dead letters';
sub on_relay { my ($query) = @_; return $relay->safe_psql('postgres', $query) }

# Lets the relay work until this aggregate has the only dead letter.
sub until_dead
{
	my ($name) = @_;

	on_relay('SELECT outbox.resume()');
	wait_for_query($relay, 'postgres', 'SELECT aggregate_id FROM outbox.dead_letters', expected => $name);
	on_relay('SELECT outbox.pause()');
	wait_for_query($relay, 'postgres',
		q{SELECT bool_and(state = 'paused') FROM outbox.status() WHERE database = current_database()});
	return;
}

sub dead_letter
{
	my ($name) = @_;

	sql("SELECT outbox.enqueue_text('big', '$name', 'e', repeat('SECRET', 1000), event_id => id_of('$name'))");
	until_dead($name);
	return uuid($name);
}

my $dead = dead_letter('first');
my $discards = q{SELECT (SELECT count(*) FROM outbox.request WHERE kind = 'x') + count(*) FROM outbox.discarded_events};
open_top($relay, qw(monitor -v dead));
press('R', words('Your role may only read.', 'An operator'), 'a monitor is told who may redrive');
press('enter', words('payload Only readers'), 'and who may read the payload');
open_top($relay, qw(reader -v dead));
press("\rjjj", words('payload (cut short: the first 2000 of 6000 bytes)', 'SECRET'), 'a reader gets it');
open_top($relay, qw(operator -v dead));
press('D', words('Discard this dead letter?', $dead, 'big first', 'go on without it'), 'D asks');
press('y', words("Discarded event $dead."), 'and discards');
ok(wait_for_query($relay, 'postgres',
	q{SELECT concat_ws(' ', event_id, discarded_by, discard_reason) FROM outbox.discarded_events},
	expected => "$dead operator discarded in outbox-top"), 'which is recorded');

$dead = dead_letter('second');
shows(qr/ big +second /, 'another dead letter');
press('R', words('Redrive this dead letter?', $dead, 'follow in order'), 'R asks');
press('y', words("redrive event $dead: 1 event will be sent again, unless", 'discarded'), 'and redrives');
is(on_relay("SELECT publish_state FROM outbox.events WHERE event_id = '$dead'"), 'pending', 'so it is pending');
until_dead('second');
wait_for_refresh();
shows(qr/ big +second /, 'it has failed again');
press('D', words('Discard this dead letter?', $dead), 'D asks');

# The colleague commits as soon as the screen's call waits for it.
my $colleague = $relay->background_psql('postgres');
$colleague->query_safe('BEGIN; SELECT outbox.redrive()');
$colleague->query_until(qr/waiting/, q{\echo waiting
	DO $$ BEGIN
		WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))
		LOOP
			PERFORM pg_sleep(0.01);
		END LOOP;
	END $$; COMMIT;
});
press('y', qr/Nothing was changed/, 'while a colleague redrives it');
$colleague->quit;
is(on_relay($discards), 1, 'so the event, which is pending again, is not given up');

$relay->append_conf('postgresql.conf', 'outbox.poison_policy = park');
$relay->reload;
on_relay('SELECT outbox.resume()');
wait_for_query($relay, 'postgres', 'SELECT aggregate_id FROM outbox.dead_letters', expected => 'second');
on_relay(q{SELECT outbox.discard('unwanted', aggregate_id => 'second')});
sql(q{SELECT outbox.enqueue_text('big', 'third', 'cause', repeat('x', 6000))});
wait_for_query($relay, 'postgres', q{SELECT state = 'parked' FROM outbox.dead_letters WHERE event_type = 'cause'});
sql(q{SELECT outbox.enqueue('big', 'third', 'follower', '{}') FROM generate_series(1, 210)});
wait_for_query($relay, 'postgres', 'SELECT count(*) = 211 FROM outbox.dead_letters');
is(join(' ', (plain_top($relay, qw(monitor -v dead)))[1] =~ /(?<!aggregate) big +third +(\w+)/g), 'follower ' x 200 . 'cause',
	'many parked dead letters do not hide their cause');

note "on call, with nothing but the application's database";
sql(q{CREATE ROLE on_call LOGIN; SELECT outbox.grant_operator('on_call'), outbox.grant_reader('on_call')});

sub wait_for { return wait_for_query($node, 'postgres', $_[0], expected => $_[1] // 't') }

my $dead_ids = q{SELECT coalesce(string_agg(aggregate_id, ' ' ORDER BY position), 'none') FROM outbox.dead_letters};

wait_for('SELECT count(*) = 211 FROM outbox.dead_letters');
like((plain_top($node, qw(monitor -v dead)))[1], qr/ big +third +cause /, 'it lists the dead letters');
like((plain_top($node, qw(monitor -v blocked)))[1], qr/^big +third +\S+ +210 +1 +- +parked /m, 'and what they block');
on_relay(q{SELECT outbox.discard('unwanted', aggregate_id => 'third')});
wait_for($dead_ids, 'none');

# Makes the newest dead letter, and opens a screen on which it is chosen.
sub choose_new_dead_letter
{
	my ($name) = @_;

	sql("SELECT outbox.enqueue_text('big', '$name', 'e', repeat('SECRET', 1000), event_id => id_of('$name'))");
	wait_for("SELECT count(*) = 1 FROM outbox.dead_letters WHERE aggregate_id = '$name'");
	open_top($node, qw(on_call -v dead));
	return uuid($name);
}

sub failed_at { return sql("SELECT failed_at FROM outbox.dead_letters WHERE aggregate_id = '$_[0]'") }

$dead = choose_new_dead_letter('kept');
my $failed_at = failed_at('kept');
press("\rjjj", words('payload (cut short: the first 2000 of 6000 bytes)', 'SECRET'), 'the details have the payload');
press('R', words('Redrive this dead letter?', $dead, 'big kept'), 'R asks');
press('y', words("redrive event $dead: 1 event will be sent again"), 'y redrives, and tells the result');
ok(wait_for("SELECT failed_at > '$failed_at' FROM outbox.dead_letters"), 'it was sent again');
$dead = choose_new_dead_letter('unwanted');
press('D', words('Discard this dead letter?', $dead), 'D asks');
press('y', words("Discarded event $dead."), 'y discards');
ok(wait_for($dead_ids, 'kept'), 'that one alone');

open_top($node, qw(monitor -v dead));
press('D', words('Your role may only read.', 'An operator'), 'a monitor is told who may discard');
press('enter', words('payload Only readers'), 'and who may read the payload');
press('p', qr/^Pauses:.*^\(none\)/ms, 'p lists the pauses');
press('P', words('Your role may only read.', 'An operator'), 'a monitor is told who may pause');

note 'pauses';
my $pauses = q{SELECT string_agg(concat_ws(' ', aggregate_type, subject, paused_by), ', ') FROM outbox.pauses};
open_top($node, qw(on_call -v pauses));
press('P', words('Pause all publishing?', 'y yes'), 'P asks');
press('n', qr/^\(none\).*P pause all/ms, 'n pauses nothing');
press('P', words('Pause all publishing?', 'y yes'), 'P asks again');
press('y', words('Paused all publishing.', 'on_call paused in outbox-top'), 'y pauses, and the list has the pause');
is(on_relay($pauses), 'on_call', 'the relay has it too');
press('P', words('Pause all publishing?', 'y yes'), 'P asks during a pause');
press('y', words('Nothing was changed: all publishing is paused already.'), 'and does not claim a second one');
sql(q{SELECT outbox.pause('order', 'outbox.order.>', 'a migration')});
shows(qr/ order +outbox\.order\.> +postgres +a migration/, "a colleague's pause is listed");
press('R', words('End this pause?', 'type (all)', 'subject (all)', 'y yes'), 'R asks about the row that was chosen');
press('y', words('Ended the pause.'), 'y ends it');
is(on_relay($pauses), 'order outbox.order.> postgres', 'and no other');
open_top($node, qw(on_call -v pauses));
press('R', words('End this pause?', 'type order', 'subject outbox.order.>', 'y yes'), 'R names a type and a subject');
sql(q{SELECT outbox.resume('order', 'outbox.order.>'); SELECT outbox.pause('order', 'outbox.order.>', 'another')});
wait_for('SELECT reason FROM outbox.pauses', 'another');
press('y', words('Nothing was changed: this pause has ended meanwhile.', 'another'), 'y does not end a newer pause');
press('jR', words('End this pause?', 'another', 'y yes'), 'which has its own question');
press('y', words('Ended the pause.', '(none)'), 'and then ends');

if (with_kit())
{
	my $claim = qr/Discarded|will be sent|Nothing was changed/;
	my $waiting = q{SELECT request_id FROM outbox.requests WHERE state = 'waiting'};

	note 'requests';
	on_relay(q{CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE E'not\033[2J now'; END$$;
		CREATE TRIGGER refuse BEFORE INSERT ON outbox.pauses EXECUTE FUNCTION refuse()});
	press('P', words('Pause all publishing?', 'y yes'), 'P asks');
	press('y', words('Nothing was changed: not?[2J now'), "the sidecar's error is shown");
	on_relay('DROP FUNCTION refuse CASCADE');

	$dead = choose_new_dead_letter('late');
	press(' D', words('Discard this dead letter?', $dead), 'D asks, on a screen that does not refresh');
	$relay->stop;
	press('y', words($dead, 'Requested', 'Waiting for the sidecar'), 'without a sidecar, y only makes a request');
	press('yjDyRy', words($dead, 'No sidecar has carried it out'), 'and the screen says so after a while');
	unlike(terminal()->raw, $claim, 'it claims no outcome');
	like(sql($waiting), qr/\A\S{36}\z/, 'keys that are pressed meanwhile make no other request');
	$relay->start;
	shows(words("Discarded event $dead."), 'the outcome comes with the sidecar');
	ok(wait_for($dead_ids, 'kept'), 'and the other dead letter stays');

	$dead = choose_new_dead_letter('contested');
	$relay->stop;
	sql("SELECT outbox.discard('first', '$dead')");
	press('R', words('Redrive this dead letter?', $dead), "R asks while a colleague's discard waits");
	press('y', words('Waiting for the sidecar'), 'y makes a request');
	wait_for(q{SELECT count(*) = 2 FROM outbox.requests WHERE state = 'waiting'});
	$relay->start;
	shows($changed, 'a result of 0 is no success');
	wait_for($dead_ids, 'kept');

	open_top($node, qw(on_call -v dead));
	$relay->stop;
	press('D', words('Discard this dead letter?', uuid('kept')), 'D asks');
	press('y', words('Waiting for the sidecar'), 'y makes a request');
	my $request = sql($waiting);
	press('escape', words('Requested', $request, 'outbox.requests', 'q quit'), 'Esc stops waiting, and names it');

	# The request is held back until the event has failed once more.
	sql("UPDATE outbox.source_request SET state = 'held' WHERE request_id = '$request'");
	$failed_at = failed_at('kept');
	$relay->start;
	sql('SELECT outbox.redrive()');
	wait_for("SELECT failed_at > '$failed_at' FROM outbox.dead_letters");
	sql("UPDATE outbox.source_request SET state = 'waiting' WHERE request_id = '$request'");
	wait_for("SELECT state FROM outbox.requests WHERE request_id = '$request'", 'done');
	is(sql($dead_ids), 'kept', 'a late request does not discard a failure that nobody was asked about');

	open_top($node, qw(on_call -v pauses));
	$relay->stop;
	press('P', words('Pause all publishing?', 'y yes'), 'P asks');
	press('y', words('Waiting for the sidecar'), 'y makes a request');
	sql(q{SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'on_call'});
	shows(words('The outcome of request', sql($waiting), 'is not known'), 'a lost connection is no outcome');
	sql(q{DELETE FROM outbox.source_request WHERE state = 'waiting'});
	$relay->start;
}

note 'a commit without an answer';
$holder->quit;
failing('a/1');
$node->append_conf('postgresql.conf',
	"max_wal_senders = 2\nsynchronous_standby_names = 'absent'\nsynchronous_commit = local");
sql('ALTER ROLE app SET synchronous_commit = on');
$node->restart;
open_top($node, qw(app -v failing));
press('P', qr/Park this message/, 'P asks');
press('y', qr/Waiting for the server/, 'the commit waits for a standby');
wait_for_query($node, 'postgres',
	q{SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app' AND wait_event = 'SyncRep'});
shows(words('It is not known whether this took effect'), 'the screen claims neither outcome');

close_top();
check_no_crash($node);
done_testing();
