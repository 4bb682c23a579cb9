# outbox-top: arguments and exit codes, plain output, and on a terminal: keys,
# sizes, what it leaves behind, the server gone and back.

use strict;
use utf8;
use warnings;

use Encode qw(decode encode);
use IO::Socket::INET;
use IPC::Run;
use OutboxQueue qw(flood);
use OutboxTerminal;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start(max_payload => 4096);
my $node = new_cluster('main', nats => $nats, extra => "outbox.poison_policy = block\noutbox.max_attempts = 1\n");
my $bindir = $node->config_data('--bindir');
my $top = "$bindir/outbox-top";

sub ask { return $node->safe_psql($db, encode('UTF-8', $_[0])) }

# (exit code, stdout, stderr)
sub run_top
{
	my (@arguments) = @_;
	my ($out, $err) = ('', '');

	local $ENV{LC_ALL} = $ENV{LC_ALL} // 'C.UTF-8';
	IPC::Run::run([ $top, @arguments ], '<', \'', '>', \$out, '2>', \$err, IPC::Run::timeout(120));
	return ($? & 127 ? -($? & 127) : $? >> 8, decode('UTF-8', $out), $err);
}

my @there = ('-h', $node->host, '-p', $node->port);

# --- a host that accepts the connection and never answers
{
	my $mute = IO::Socket::INET->new(LocalAddr => '127.0.0.1', Listen => 5) or die "listen: $!";
	my $hosts = sprintf('host=127.0.0.1,%s port=%d,%d connect_timeout=2 dbname=%s', $node->host, $mute->sockport, $node->port, $db);

	like((run_top(qw(-i 0.1), $hosts))[1], qr/\Aoutbox-top  postgres /, 'the second host is tried after connect_timeout');
}

# --- arguments
foreach my $wrong (
	[ [ '--nonsense' ], qr/unrecognized option.*--help/s ],
	[ [ '--interval', '0' ], qr/--interval must be a number of seconds from 0\.1 to 3600, not "0"/ ],
	[ [ '--interval', '2x' ], qr/not "2x"/ ],
	[ [ '--interval', 'nan' ], qr/not "nan"/ ],
	[ [ '--count', '-1' ], qr/--count must be a number from 0 to 1000000000, not "-1"/ ],
	[ [ '--view', 'all' ], qr/there is no view "all": types, streams/ ],
	[ [ '--view', 'dead', '--sort', 'depth' ], qr/view "dead" has no column "depth"/ ],
	[ [ 'one', 'two' ], qr/unexpected argument "two"/ ])
{
	my ($code, $out, $err) = run_top(@{ $wrong->[0] });

	ok($code == 1 && $out eq '' && $err =~ $wrong->[1] && $err =~ /Try "outbox-top --help"/, "wrong: @{ $wrong->[0] }") || diag(encode('UTF-8', "$code $out $err"));
}
{
	my ($code, $out, $err) = run_top('--help');

	ok($code == 0 && $out =~ /^Usage: outbox-top/m && $err eq '', '--help');
	is_deeply([ grep { length > 110 } split(/\n/, $out) ], [], 'fits');
	($code, $out) = run_top('--version');
	is($out, 'outbox-top ' . ask('SELECT outbox.library_version()') . "\n", '--version');
}

# --- nothing to be seen
ask('CREATE DATABASE bare');
ask('CREATE ROLE stranger LOGIN; CREATE ROLE monitor LOGIN IN ROLE pg_monitor');
foreach my $refused (
	[ [ @there, 'bare' ], qr/^outbox-top: database "bare" has no extension outbox.*sidecar.*CREATE EXTENSION/ ],
	[ [ @there, 'missing' ], qr/database "missing" does not exist/ ],
	[ [ '-h', $node->host, '-p', 1, $db ], qr/No such file|refused/ ],
	[ [ @there, '-U', 'stranger', $db ], qr/permission denied.*grant_monitor/s ],
	[ [ 'port=none' ], qr/invalid integer value "none"/ ])
{
	my ($code, $out, $err) = run_top(@{ $refused->[0] });

	ok($code == 2 && $out eq '' && $err =~ $refused->[1], "exit code 2: @{ $refused->[0] }") || diag(encode('UTF-8', "$code $out $err"));
}

# --- something to be seen: types of all kinds, dead letters that block, a payload
wait_relay($node, $db);
ask(q{SELECT count(outbox.enqueue('order', (i % 50)::text, 'order.placed', '{"secret": "PAYLOAD"}')) FROM generate_series(1, 300) i});
ask(q{SELECT count(outbox.enqueue('account', i::text, 'opened', '{}')) FROM generate_series(1, 20) i});
ask(qq{SELECT outbox.enqueue('evil\e[2J\e]0;x\a' || chr(10) || chr(8238), '\e[31m', 'e', '{}')});
ask(q{SELECT outbox.enqueue('größe', '日本', 'e', '{}')});
ask(q{SELECT count(outbox.enqueue_text('big', i::text, 'too.big', repeat('x', 9000)) || outbox.enqueue('big', i::text, 'small', '{}')::text) FROM generate_series(1, 40) i});
ok(wait_for_query($node, $db, q{SELECT (SELECT sum(published) = 322 FROM outbox.stat_relays) AND (SELECT dead_letters = 40 FROM outbox.trouble())
	AND (SELECT sum(published) = 322 FROM outbox.status()) AND (SELECT sum(dead_letters) = 40 FROM outbox.stat_aggregate_types)}), 'events, dead letters');

# --- plain
{
	my ($code, $out, $err) = run_top(@there, '-U', 'monitor', $db);

	ok($code == 0 && $err eq '', 'one look') || diag("$code $err");
	like($out, qr/\Aoutbox-top  postgres  \d\d:\d\d:\d\d/, 'title');
	like($out, qr/^CRITICAL \(and 1 more\)  aggregates_blocked  aggregates blocked by a failed event: 40;/m, 'verdict');
	like($out, qr/^Waiting 80  in [\d.-]+\/s  out [\d.-]+\/s  failed [\d.-]+\/s  oldest \S+  in flight 0/m, 'flow');
	like($out, qr/^Dead letters 40  blocked 40  retried 0  relays 1 of 1  nats:\S+  stream OUTBOX/m, 'trouble');
	like($out, qr/^Commit to ack p50 \S+ p95 \S+ p99 \S+ max \S+  enqueue to commit p95 \S+  ack to settle p95 \S+$/m, 'latencies');
	like($out, qr/^TYPE +WAITING +OLDEST +PUB\/S▼/m, 'head');
	like($out, qr/^order +0 +- +0 +300 +0B +0 +0 +0 +\S+$/m, 'a type');
	like($out, qr/^big +80 +\S+ +0 +0 +0B +0 +40 +40 +-$/m, 'a blocked one has all that waits');
	like($out, qr/^evil\?\[2J\?\]0;x\? \? /m, 'no type controls the terminal');
	like($out, qr/^größe /m, 'UTF-8');
	unlike($out, qr/[\x00-\x09\x0b-\x1f]|PAYLOAD/, 'no controls, no payload');
	{
		local $ENV{LC_ALL} = 'C';
		($code, $out) = run_top(@there, '-s', 'type', $db);
		unlike($out, qr/[^\n -~]/, 'ASCII where the locale says so');
		like($out, qr/^gr\?\?e /m, 'with a mark for what it can\'t say');
		like($out, qr/^TYPE\^/m, 'sorted by an argument');
		is_deeply([ $out =~ /^(account|big|order) /mg ], [qw(account big order)], 'in that order');
	}
	($code, $out) = run_top(@there, '--ascii', $db);
	unlike($out, qr/[^\n -~]/, '--ascii');
	($code, $out) = run_top(@there, '-n', 3, '-i', '0.1', '-d', "dbname=$db application_name=mine");
	is(scalar(() = $out =~ /^outbox-top  /mg), 3, '--count');
	my %expected = (streams => qr/^OUTBOX +0 +322 /m, subjects => qr/^outbox\.big\.\*\.too%2Ebig +40 +\S+ +40 +\S/m,
		relays => qr/^ *0 +active +\S+ +\d+ +0 /m, dead => qr/^ *\S+ +big +\d+ +too\.big +1 +0 +blocks its aggregate /m,
		blocked => qr/^big +\d+ +\S+ +1 +1 +- +blocked /m, errors => qr/^event, permanent +NATS client +0 +40 /m, health => qr/^critical +aggregates_blocked +aggregates blocked by a failed event: 40;/m);
	foreach my $view (sort keys %expected)
	{
		($code, $out, $err) = run_top(@there, '-v', $view, '-i', '0.1', $db);
		ok($code == 0 && $out =~ $expected{$view}, "view $view") || diag(encode('UTF-8', "$code $out $err"));
	}
	ask(q{UPDATE outbox.delivery SET last_code = 10054 WHERE state = 'b'});
	like((run_top(@there, '-v', $_, '-i', '0.1', $db))[1], qr/ 10054 /, "view $_ shows an error code as it is") foreach qw(dead blocked);
}

my @remedies = split(/\n/, ask('SELECT remedy FROM outbox.health()'));
my $piped = (run_top(@there, qw(-v health -i 0.1), $db))[1] =~ s/\s+/ /gr;
like($piped, qr/\Q$_\E/, 'a pipe gets the whole remedy') foreach @remedies;
is((run_top(@there, qw(-v relays -i 0.1 -s), 'in flight', $db))[0], 0, '--sort takes a title with a space');

# --- a terminal
my $terminal;

sub screen_is
{
	my ($pattern, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok($terminal->wait_screen($pattern), $name) || diag(encode('UTF-8', $terminal->screen));
}

sub start_top
{
	my (%opt) = @_;

	$terminal = OutboxTerminal->start([ $top, @there, '-i', '0.5', $db ], %opt);
	return screen_is(qr/q quit/, 'drawn');
}

start_top;
screen_is(qr/^outbox-top  postgres  [\d:]+  every 0\.5s/, 'title');
screen_is(qr/^Published\/min, max \d+ +[▁-█ ]+\|$/m, 'bars');
screen_is(qr/^1Types 2Streams 3Subjects 4Relays 5Dead 6Blocked 7Errors 8Health 9Subs 0Failing$/m, 'views');
screen_is(qr/^order +0 /m, 'rows');
is($terminal->restored, '', 'a screen of its own');
$terminal->settle;
{
	my @lines = $terminal->lines;

	is(scalar(@lines), 24, '24 lines');
	like($lines[-1], qr/^q quit  \? help  space pause  < > r sort  Enter more  Tab view/, 'the keys are in the last one');
	like((grep { /^TYPE/ } @lines)[0], qr/WAITING.*PUB\/S▼.*PUBLISHED.*DEAD/, '80 columns have room for what matters');
}

# sorting
$terminal->type('<<<');
screen_is(qr/^TYPE▲ .*^account.*^big.*^evil.*^größe.*^order/ms, 'by another column');
$terminal->type('r');
screen_is(qr/^TYPE▼ .*^order.*^größe.*^evil.*^big.*^account/ms, 'the other way');

# down from a type to its subjects and dead letters, and back
$terminal->type('end');
$terminal->type('up');
$terminal->type('enter');
screen_is(qr/^SUBJECT.*^outbox\.big\.\*\.too%2Ebig +40 .*^type big/ms, 'subjects of a type');
screen_is(qr/^SUBJECT.*\n(?:outbox\.big\..*\n){2} *\n/m, 'and of no other');
$terminal->type('enter');
screen_is(qr/^ *AGO.*too\.big.*type big  row 1 of 40/ms, 'its dead letters');
$terminal->type('end');
screen_is(qr/row 40 of 40/, 'the last');
$terminal->type('page_up');
screen_is(qr/row 2\d of 40/, 'a page up');
$terminal->type('enter');
screen_is(qr/^event_id +[0-9a-f-]{36}\n.*^last_error +NATS client/ms, 'all of one');
screen_is(qr/^failed_ago +\d[\d.m]{0,5}s$/m, 'with times that people can read');
$terminal->type('escape');
screen_is(qr/^ *AGO/m, 'back');
$terminal->type('escape');
screen_is(qr/^SUBJECT.*type big/ms, 'and back');
$terminal->type('escape');
screen_is(qr/^TYPE/m, 'and back');

$terminal->type('8');
foreach my $remedy (@remedies)
{
	my $words = join('\s+', map { quotemeta } split(' ', $remedy));

	screen_is(qr/$words/, "80 columns show the chosen finding's whole remedy");
	$terminal->type('down');
}

# views, help
my %head = (2 => 'STREAM', 3 => 'SUBJECT', 4 => 'RELAY', 5 => 'AGO', 6 => 'TYPE +ID', 7 => 'CLASS', 8 => 'VERDICT', 9 => 'SUBSCRIPTION');
foreach my $key (sort keys %head)
{
	$terminal->type($key);
	screen_is(qr/^ *$head{$key}/m, "key $key");
}
$terminal->type("\t");
screen_is(qr/^SUBSCRIPTION +EVENT ID/m, 'the next view');
$terminal->type("\t");
screen_is(qr/^TYPE▼ +WAITING/m, 'around to the first');
$terminal->type('?');
screen_is(qr/^Keys\n.*^Figures/ms, 'help');
$terminal->type('escape');
screen_is(qr/^TYPE/m, 'no help');

# pause: nothing moves, and then it does
$terminal->type(' ');
screen_is(qr/PAUSED.*space resume/s, 'paused');
wait_for_query($node, $db, q{SELECT bool_and(state = 'idle' AND state_change < now() - interval '0.5 s') FROM pg_stat_activity
	WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()})
  or die 'the last query before the pause does not end';
ask(q{SELECT count(outbox.enqueue('order', i::text, 'later', '{}')) FROM generate_series(1, 1000) i});
wait_for_query($node, $db, q{SELECT published >= 1300 FROM outbox.stat_aggregate_types WHERE aggregate_type = 'order'});
$terminal->settle;
like($terminal->screen, qr/^order +0 .* 300 /m, 'what is paused stands still');
$terminal->type(' ');
screen_is(qr/^order +0 .* 1,300 /m, 'and goes on');
$terminal->type('+');
screen_is(qr/every 1s/, 'less often');
$terminal->type('-');

# sizes
$terminal->resize(60, 20);
screen_is(qr/^outbox-top(?:.*\n){19}q quit/, 'another size');
is(scalar($terminal->lines), 20, '20 lines');
screen_is(qr/^TYPE.*WAITING.*PUB\/S.*PUBLISHED/m, '60 columns have the most important ones');
screen_is(qr/^1Types 2Stre 3Subj 4Rela 5Dead 6Bloc 7Erro 8Heal 9Subs 0Fail$/m, 'and all views');
$terminal->resize(25, 5);
screen_is(qr/too small/, 'too small');
$terminal->resize(200, 50);
screen_is(qr/^TYPE.*LAST\n/m, 'a large one has all');
$terminal->resize(80, 24);
screen_is(qr/^outbox-top(?:.*\n){23}q quit/, 'as before');

# --- the server goes and comes back
$node->stop('fast');
screen_is(qr/^outbox-top  NO DATA.*^Reconnecting; the figures are old\. connection .*^order +0 /ms, 'the server is gone, the figures stay');
$terminal->type('4');
$terminal->type('1');
$node->start;
wait_relay($node, $db);
ask(q{SELECT count(outbox.enqueue('fresh', i::text, 'e', '{}')) FROM generate_series(1, 7) i});
screen_is(qr/\Aoutbox-top  postgres.*^fresh +0 +- .* 7 /ms, 'and back');
$nats->stop;
$terminal->type('8');
screen_is(qr/^critical +not_connected +relay 0/m, 'what outbox.health() says is told');
ok(!$terminal->{overflow}, 'no line was too long');
$terminal->type('q');
is($terminal->finish, 0, 'q ends it');
ok($terminal->restored, 'and the terminal is as before');
$nats->restart;

# --- other ends
foreach my $end ([ INT => 130 ], [ TERM => 130 ], [ HUP => 130 ], [ SEGV => -11 ])
{
	start_top;
	kill($end->[0], $terminal->pid);
	is($terminal->finish, $end->[1], "ended by SIG$end->[0]");
	ok($terminal->restored, 'the terminal is as before');
}
# Its screen may have come and gone before it is looked at.
$terminal = OutboxTerminal->start([ $top, @there, '-i', '0.5', '-n', 3, $db ]);
is($terminal->finish, 0, '--count ends it');
like($terminal->raw, qr/q quit/, 'drawn');
ok($terminal->restored, 'the terminal is as before');
start_top(locale => 'C', term => 'vt100', columns => 60, rows => 20);
unlike($terminal->raw, qr/[\x80-\xff]/, 'ASCII only, on a simple terminal');
$terminal->type("\x03");
is($terminal->finish, 130, 'ended by Ctrl-C');
$terminal = OutboxTerminal->start([ $top, @there, $db ], term => 'dumb');
is($terminal->finish, 1, 'a terminal that can\'t be drawn on');
like($terminal->raw, qr/TERM is "dumb".*--plain/, 'says so');

# --- a queue without handlers, which has parked two of its five messages
ask(q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', subject => 'outbox.sale.>', max_attempts => 1);
	SELECT outbox.put_message('billing', 'sale', id, 'made', '{}') FROM unnest('{a, a, b, b, c}'::text[]) id;
	SELECT outbox.give_back('billing', event_id, attempt, 'PAYLOAD') FROM outbox.receive('billing');
	ALTER SYSTEM SET outbox.lag_warning = '1s'; SELECT pg_reload_conf()});
wait_for_query($node, $db, q{SELECT count(*) = 1 FROM outbox.health() WHERE reason = 'queue_unattended'});
wait_for_query($node, $db, q{SELECT state = 'active' FROM outbox.subscriptions});
my @monitor = (@there, qw(-U monitor -i 0.1));
like((run_top(@monitor, qw(-v subscriptions), $db))[1],
	qr{unhandled 3\b.*^OUTBOX/billing +active +\d\S+ +3 +0 +0 +2\b}ms,
	'a queue has its lag, and its waiting and parked messages');
like((run_top(@monitor, qw(-v health), $db))[1], qr{^critical +queue_unattended +queue OUTBOX/billing }m,
	'and is named if nobody handles it');

ask(q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', max_attempts => 2)});
my $failing = ask(q{SELECT event_id FROM outbox.receive('billing')
	WHERE outbox.give_back('billing', event_id, attempt, 'PAYLOAD', '1 hour')});
my $listed = (run_top(@monitor, qw(-v failing), $db))[1];
like($listed, qr{^OUTBOX/billing +$failing +failing +1 +\d\S+ +sale +b }m, 'a failing message is listed');
is(scalar(() = $listed =~ m{^OUTBOX/billing +\S{36} +parked +\d +- +sale +a }mg), 1, 'so is the cause of parked ones');
unlike($listed, qr/PAYLOAD/, "without the handler's error");
like($listed, qr/^Dead letters .*  stream OUTBOX  Messages failing 1  parked 2\nCommit to ack/m,
	'a pipe gets their counts without another line');
my $snoozed = ask(q{SELECT event_id FROM outbox.receive('billing')
	WHERE outbox.snooze_message('billing', event_id, attempt, '1 hour')});
like((run_top(@monitor, qw(-v failing), $db))[1], qr{^OUTBOX/billing +$snoozed +waiting +0 }m, 'a snoozed one waits');
ask("SELECT outbox.park_message('billing', '$snoozed')");
like((run_top(@monitor, qw(-v failing), $db))[1], qr{^OUTBOX/billing +$snoozed +parked +0 }m, 'until it is parked');
$terminal = OutboxTerminal->start([ $top, @monitor, $db ]);
screen_is(qr/q quit/, 'on a terminal');
$terminal->type('0');
screen_is(qr/$failing +failing/, 'the key 0 shows them');
$terminal->type('q');
$terminal->finish;
ask('ALTER VIEW outbox.failing_messages RENAME TO hidden');
like((run_top(@monitor, qw(-v failing), $db))[1], qr{^OUTBOX/billing +\S{36} +parked }m,
	'without that view, as before an update, the parked ones are still listed');
ask('ALTER VIEW outbox.hidden RENAME TO failing_messages');

flood($node, 21_000);
wait_for_query($node, $db, q{SELECT pg_stat_get_live_tuples('outbox.queued_message'::regclass) > 21000});
my $reads = q{SELECT sum(pg_stat_get_tuples_returned(oid)) FROM pg_class WHERE relname ^@ 'queued_message'};
my $read_before = ask($reads);
like((run_top(@monitor, qw(-v subscriptions), $db))[1],
	qr{unhandled [2-4]\d,\d{3}\b.*^OUTBOX/billing +active +\d\S+ +- }ms, 'a large backlog is estimated');
wait_for_query($node, $db, q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'monitor'});
cmp_ok(ask($reads) - $read_before, '<', 21_000, 'and no refresh reads all its messages');
ask(q{SELECT outbox.unsubscribe('OUTBOX', 'billing', forget => true)});

# --- a database that can hold bytes that are no UTF-8
ask(q{CREATE DATABASE bytes TEMPLATE template0 ENCODING 'SQL_ASCII' LOCALE 'C'});
$node->safe_psql('bytes', q{CREATE EXTENSION outbox; SET outbox.queue_testing = on;
	SELECT outbox.subscribe_queue('OUTBOX', 'raw', subject => 'outbox.none.>');
	SELECT outbox.put_message('raw', 'sale', E'a\xff\x9bz', 'made', '{}') FROM generate_series(1, 2);
	SELECT outbox.give_back('raw', event_id, attempt, E'b\xc3(\xc3\xa9', '1 hour') FROM outbox.receive('raw');
	SELECT outbox.park_message('raw', event_id) FROM outbox.failing_messages});
$terminal = OutboxTerminal->start([ $top, @there, qw(-v failing bytes) ]);
screen_is(qr/^aggregate +sale a\?z\nerror +b\?\(é$/m, 'invalid UTF-8 is shown as question marks');
$terminal->type('D');
screen_is(qr/Discard this message/, 'a question');
$terminal->type('y');
screen_is(qr/Retry the 1 message behind it/, 'and such an aggregate is found again');
$terminal->type('nq');
$terminal->finish;

# --- a subscription with a handler in SQL
ask(q{CREATE TABLE repaired (); CREATE TABLE handled (name text);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql
	AS 'INSERT INTO handled SELECT m.event_type || 1 / count(*) FROM repaired';
	SELECT outbox.subscribe('OUTBOX', 'sql', 'handle', subject => 'outbox.note.>', max_attempts => 1);
	SELECT outbox.alter_subscription('OUTBOX', 'sql', poison_policy => 'park');
	SELECT outbox.enqueue('note', '1', type, '{}') FROM unnest('{a, b, c}'::text[]) type});
wait_for_query($node, $db, 'SELECT count(*) = 3 FROM outbox.parked_messages');
ask('INSERT INTO repaired DEFAULT VALUES');
$terminal = OutboxTerminal->start([ $top, @there, qw(-v failing), $db ]);
screen_is(qr/^Messages parked 3$/m, "a subscription's parked messages are counted");
$terminal->type('D');
screen_is(qr/behind it +2 parked messages/, 'D asks');
$terminal->type('y');
screen_is(qr/Retry the 2 messages behind it/, 'discards');
$terminal->type('y');
ok(wait_for_query($node, $db, q{SELECT string_agg(name, ' ') FROM handled}, expected => 'b1 c1'), 'and retries the rest');
$terminal->type('nq');
$terminal->finish;

ask(q{DELETE FROM repaired; SELECT outbox.enqueue('note', '2', 'd', '{}')});
wait_for_query($node, $db, q{SELECT string_agg(event_type, ' ') FROM outbox.parked_messages}, expected => 'd');
ask(q{SELECT outbox.pause_subscription('OUTBOX', 'sql')});
$terminal = OutboxTerminal->start([ $top, @there, qw(-v failing), $db ]);
screen_is(qr/^Messages parked 1$/m, 'a paused subscription has a parked message');
$terminal->type('D');
screen_is(qr/Discard this message/, 'D asks');
ask(q{SELECT outbox.retry_parked('OUTBOX', 'sql')});
$terminal->type('y');
screen_is(qr/Nothing was changed/, 'and does not discard what a colleague has retried meanwhile');
$terminal->type('D');
screen_is(qr/Discard this message/, 'D asks again');
$terminal->type('y');
screen_is(qr/Discarded event.*\(none\)/s, 'and an earlier retry is no obstacle');
$terminal->type('nq');
$terminal->finish;
ask(q{SELECT outbox.unsubscribe('OUTBOX', 'sql', forget => true)});

# --- a sidecar has the name of its source
foreach my $source (q{dbname=''my shop'' user=x host=} . $node->host, 'postgresql:///my%20shop?host=' . $node->host)
{
	ask("SELECT outbox.bridge('$source')");
	like((run_top(@there, qw(-U monitor -i 0.1), $db))[1], qr/\Aoutbox-top  my shop \(sidecar\) /, "title for $source");
}

check_no_crash($node);
done_testing();
