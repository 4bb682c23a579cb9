# outbox.report_html(): of an empty database, of one with hostile names and every
# kind of trouble, of one with a large backlog, of one whose handlers fail, and of a sidecar;
# looked at in a real browser.

use strict;
use warnings;

use Cwd qw(abs_path);
use File::Basename qw(dirname);
use IPC::Run;
use JSON::PP;
use OutboxHealth;
use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start(max_payload => 4096, user => 'relay', password => 'SECRET-password');
my $node = new_cluster('main', nats => $nats, extra => "max_worker_processes = 24\noutbox.poison_policy = block\noutbox.max_attempts = 1\noutbox.archive_url = 'http://u:SECRET-archive\@127.0.0.1:1/events'\n");
my $folder = PostgreSQL::Test::Utils::tempdir();

sub ask { return $node->safe_psql($_[1] // $db, $_[0]) }

# Writes the report of a database to a file; returns it, and how long it took.
sub report
{
	my ($name, $of) = @_;
	my $start = time();
	my $page = ask(q{SELECT outbox.report_html()}, $of);

	append_to_file("$folder/$name.html", $page);
	return $page;
}

# --- empty
ask('CREATE DATABASE empty');
ask('CREATE EXTENSION outbox', 'empty');
wait_relay($node, 'empty');
my $empty = report('empty', 'empty');
like($empty, qr/^<!DOCTYPE html><html lang="en">.*<\/html>$/s, 'a page');
like($empty, qr/No event is waiting/, 'of an empty database');
ok(length($empty) < 60_000, length($empty) . ' characters');

# --- hostile names, dead letters, blocked aggregates, a pause, errors
my @hostile = (
	'<script>window.pwned = 1</script>', '"><img src=x onerror="window.pwned = 2">', q{' onmouseover='window.pwned = 3}, '</style></title><svg onload=window.pwned=4>',
	'&lt;b&gt; &amp;', '}}%s%n%1$s\\', "\x{202e}gnp.exe", "gr\x{f6}\x{df}e \x{1f680}", 'a' x 255);
wait_relay($node, $db);
ask(q{SELECT count(outbox.enqueue('order', (i % 50)::text, 'placed', '{"card": "PAYLOAD-4711"}', headers => '{"x": "HEADER-4711"}')) FROM generate_series(1, 300) i});
foreach my $name (@hostile)
{
	my $literal = $name =~ s/'/''/gr;

	utf8::encode($literal);
	ask(qq{SELECT outbox.enqueue('$literal', '$literal', '$literal', '{}')});
	ask(qq{SELECT outbox.enqueue_text('$literal', '$literal', '$literal', repeat('x', 9000)), outbox.enqueue('$literal', '$literal', 'behind', '{}')});
}
ask(q{SELECT count(outbox.enqueue_text('big', i::text, 'too.big', repeat('x', 9000))) FROM generate_series(1, 80) i});
ok(wait_for_query($node, $db, q{SELECT dead_letters = 89 FROM outbox.trouble()}), 'dead letters');
ask(q{UPDATE outbox.delivery SET last_error = '</td><script>window.pwned = 5</script>' WHERE position = (SELECT max(position) FROM outbox.delivery)});
ask(q{SELECT outbox.pause(aggregate_type => '<i>', reason => '<script>window.pwned = 6</script>')});
my $page = report('trouble');
unlike($page, qr/SECRET|PAYLOAD-|HEADER-/, 'no secret, no payload, no header');
like($page, qr/nats:\/\/\*\*\*\@127/, 'masked');
unlike($page, qr/[^\n -~]/, 'ASCII only: it doesn\'t depend on the client\'s encoding');
is(scalar(() = $page =~ /<script/g), 1, 'one script');

# --- a queue without handlers, which has parked two of its five messages
ask(q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', subject => 'outbox.sale.>', max_attempts => 1);
	SELECT outbox.put_message('billing', 'sale', id, 'made', '"PAYLOAD-1"') FROM unnest('{a, a, b, b, c}'::text[]) id;
	SELECT outbox.give_back('billing', event_id, attempt, 'SECRET') FROM outbox.receive('billing')});
my $with_queue;
ask('CREATE ROLE monitor LOGIN IN ROLE pg_monitor');
ask(q{ALTER SYSTEM SET outbox.lag_warning = '1s'; SELECT pg_reload_conf()});
ok(wait_until(60, sub { ($with_queue = ask('SET ROLE monitor; SELECT outbox.report_html()')) =~ /queue_unattended/ }),
	'the report names a queue that nobody handles');
like($with_queue =~ s/(<[^>]*>)+/|/gr, qr/\|OUTBOX\|billing\|active\|\d[^|]*\|3\|[^|]+\|2\|/,
	'with its lag, and its waiting and parked messages');
unlike($with_queue, qr/SECRET|PAYLOAD-/, "but without the handler's error");
ask(q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', max_attempts => 2)});
my $failing = ask(q{SELECT event_id FROM outbox.receive('billing')
	WHERE outbox.give_back('billing', event_id, attempt, 'SECRET', '1 hour')});
my $cells = ask('SET ROLE monitor; SELECT outbox.report_html()') =~ s/(<[^>]*>)+/|/gr;
like($cells, qr{\|OUTBOX/billing\|sale\|b\|made\|1\|failing\|[\d :-]+\|$failing\|}, 'it lists a failing message');
is(scalar(() = $cells =~ m{OUTBOX/billing\|sale\|a\|made\|\d\|parked\|}g), 1, 'and the cause of parked ones');
unlike($cells, qr/SECRET|PAYLOAD-/, 'also without the error');
my $snoozed = ask(q{SELECT event_id FROM outbox.receive('billing')
	WHERE outbox.snooze_message('billing', event_id, attempt, '1 hour')});
like(ask('SELECT outbox.report_html()') =~ s/(<[^>]*>)+/|/gr, qr{\|c\|made\|0\|waiting\|}, 'a snoozed message waits');
ask("SELECT outbox.park_message('billing', '$snoozed')");
like(ask('SELECT outbox.report_html()') =~ s/(<[^>]*>)+/|/gr, qr{\|c\|made\|0\|parked\|}, 'until it is parked');
ask('ALTER SYSTEM RESET outbox.lag_warning; SELECT pg_reload_conf()');

# --- two queues of two roles, which get nothing from the stream: 60 snoozed messages are older than all failures
ask('CREATE DATABASE queues');
ask('CREATE EXTENSION outbox', 'queues');
wait_relay($node, 'queues');
unlike(report('no_queues', 'queues'), qr/Failed in queues/, 'a database without queues has no figure for them');
ask(<<'SQL', 'queues');
CREATE ROLE biller LOGIN IN ROLE pg_monitor;
CREATE ROLE "<shipper>";
CREATE ROLE reader LOGIN IN ROLE pg_monitor;
CREATE ROLE operator LOGIN;
CREATE ROLE member LOGIN NOINHERIT IN ROLE biller;
SELECT outbox.grant_consumer('biller'), outbox.grant_consumer('<shipper>'), outbox.grant_reader('reader'),
       outbox.grant_operator('operator'), outbox.grant_monitor('member');
SELECT outbox.subscribe_queue('OUTBOX', 'bills', role => 'biller', subject => 'outbox.bill.>'),
       outbox.subscribe_queue('OUTBOX', 'parcels', role => '<shipper>', subject => 'outbox.parcel.>', max_attempts => 1);
SELECT outbox.put_message('bills', 'order', 's' || i, 'placed', '{}') FROM generate_series(1, 60) i;
SELECT outbox.snooze_message('bills', event_id, attempt, '1 h') FROM outbox.receive('bills', 100);
SELECT outbox.put_message('bills', 'order', id, 'placed', '"PAYLOAD-2"') FROM unnest('{a, b}'::text[]) id;
SELECT outbox.give_back('bills', event_id, attempt, 'BILL <img src=x onerror="window.pwned = 7">', '1 h')
FROM outbox.receive('bills', 100);
SELECT outbox.put_message('parcels', 'order', 'c', 'paid', '{}') FROM generate_series(1, 3);
SELECT outbox.give_back('parcels', event_id, attempt, 'PARCEL ' || repeat('x', 900)) FROM outbox.receive('parcels');
SELECT FROM outbox.receive('parcels');

CREATE FUNCTION as_superuser() RETURNS text LANGUAGE sql SECURITY DEFINER RETURN outbox.report_html();
CREATE FUNCTION as_monitor() RETURNS text LANGUAGE sql SECURITY DEFINER RETURN outbox.report_html();
ALTER FUNCTION as_monitor OWNER TO monitor;
SQL
my $queues = report('queues', 'queues') =~ s/(<[^>]*>)+/|/gr;
like($queues, qr/\|Failed in queues\|5\|2 failing, 3 parked\|/, 'the head counts failing and parked messages');
like($queues, qr/\|OUTBOX\|bills(\|[^|]+){4}\|0\|2\|/, 'and so does the row of a queue, without the snoozed ones');
is(join(' ', $queues =~ /\|(failing|parked|waiting)(?=\|)/g), join(' ', qw(failing failing parked), ('waiting') x 50),
	'snoozed messages come last, and hide no failure');
like($queues, qr/\|PARCEL x{393}&hellip;\|/, 'a long error is marked as cut');
unlike($queues, qr/PAYLOAD-/, 'even a superuser gets no payload');

# Each case has the role that logs in, its statements, and the errors that it gets.
foreach my $case (
	[ 'postgres', 'SELECT outbox.report_html()', 'BILL PARCEL' ],
	[ 'reader', 'SELECT outbox.report_html()', 'BILL PARCEL' ],
	[ 'biller', 'SELECT outbox.report_html()', 'BILL' ],
	[ 'monitor', 'SELECT outbox.report_html()', '' ],
	[ 'operator', 'SELECT outbox.report_html()', '' ],
	[ 'member', 'SELECT outbox.report_html()', '' ],
	[ 'member', 'SET ROLE biller; SELECT outbox.report_html()', 'BILL' ],
	[ 'postgres', 'SET ROLE monitor; SELECT outbox.report_html()', '' ],
	[ 'postgres', 'SELECT as_monitor()', '' ],
	[ 'postgres', 'SET ROLE monitor; SELECT as_superuser()', '' ],
	[ 'monitor', 'SELECT as_superuser()', '' ],
	[ 'biller', 'SELECT as_superuser()', 'BILL' ])
{
	my ($role, $statements, $expected) = @$case;
	my $seen = $node->safe_psql('queues', $statements, extra_params => [ '-U', $role ]);
	my %hidden = (BILL => 'only for role biller and readers', PARCEL => 'only for role &lt;shipper&gt; and readers');
	my @errors = sort keys %hidden;

	is(join(' ', grep { $seen =~ /$_/ } @errors), $expected, "$role, $statements: gets the errors '$expected'");
	is(join(' ', grep { $seen !~ /$hidden{$_}/ } @errors), $expected, '... and is told who may read the others');
}

# The handler of one queue is broken, and then the other has one more failure of each kind.
ask(<<'SQL', 'queues');
SELECT outbox.put_message('bills', 'order', 'n' || i, 'broken', '{}') FROM generate_series(1, 120) i;
SELECT outbox.give_back('bills', event_id, attempt, 'no', '1 h') FROM outbox.receive('bills', 120);
SELECT outbox.park_message('bills', event_id) FROM outbox.failing_messages WHERE event_type = 'broken' LIMIT 60;
SELECT outbox.subscribe_queue('OUTBOX', 'mails', subject => 'outbox.mail.>');
SELECT outbox.put_message('mails', 'order', id, 'sent', '{}') FROM unnest('{x, y}'::text[]) id;
SELECT outbox.give_back('mails', event_id, attempt, 'no', '1 h') FROM outbox.receive('mails', 2);
SELECT outbox.park_message('mails', event_id) FROM outbox.failing_messages WHERE aggregate_id = 'y';
SQL
my $crowded = ask('SELECT outbox.report_html()', 'queues') =~ s/(<[^>]*>)+/|/gr;
my $named = ask(q{SELECT substring(detail FROM 'event (\S+)') FROM outbox.health()
	WHERE reason = 'subscription_failing' AND detail ~ 'bills'}, 'queues');
like($crowded, qr/\|x\|sent\|1\|failing\|.*\|y\|sent\|1\|parked\|/s, "one queue's failures do not hide another's");
like($crowded, qr/\|failing\|[\d :-]+\|$named\|/, 'the event that health() names is listed');
like($crowded, qr/ 32 more not listed/, 'and the page says how many are not');
ask('DROP DATABASE queues WITH (FORCE)');

# --- all is published, but in two queues and two subscriptions, aggregates wait behind a failure
ask('CREATE DATABASE stuck');
ask('CREATE EXTENSION outbox', 'stuck');
wait_relay($node, 'stuck');
ask(<<'SQL', 'stuck');
CREATE FUNCTION lend(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN RAISE 'LOAN %', m.aggregate_id; END $$;
SELECT outbox.subscribe('OUTBOX', 'loans', 'lend', subject => 'outbox.loan.>', max_attempts => 1),
       outbox.subscribe('OUTBOX', 'rents', 'lend', subject => 'outbox.rent.>', max_attempts => 1000),
       outbox.subscribe_queue('OUTBOX', 'invoices', subject => 'outbox.invoice.>'),
       outbox.subscribe_queue('OUTBOX', 'refunds', subject => 'outbox.refund.>', max_attempts => 1);
SELECT outbox.enqueue('loan', 'l1', 'granted', '{}'), outbox.enqueue('rent', 'r1', 'due', '{}');
SELECT outbox.put_message(queue, 'order', '<b>42', 'placed', '{}', event_id => md5(i::text)::uuid)
FROM unnest('{invoices, refunds}'::text[]) queue, generate_series(1, 3) i;
SELECT outbox.give_back('invoices', event_id, attempt, 'INVOICE <b>declined', '1 h') FROM outbox.receive('invoices');
SELECT outbox.give_back('refunds', event_id, attempt, 'REFUND declined') FROM outbox.receive('refunds');
SELECT FROM outbox.receive('refunds');
SQL
wait_for_query($node, 'stuck', q{
	SELECT (SELECT count(*) = 4 AND bool_and(reason IN ('messages_parked', 'subscription_failing')) FROM outbox.health())
	   AND (SELECT sum(backlog) = 0 FROM outbox.status() WHERE database = 'stuck')
	   AND (SELECT sum(waiting) = 4 AND count(lag) = 4 FROM outbox.subscriptions)});
report('stuck', 'stuck');
unlike(ask('SET ROLE monitor; SELECT outbox.report_html()', 'stuck'), qr/LOAN|INVOICE|REFUND/,
	"a monitor gets no handler's error beside a remedy");

# --- a sidecar with a dead letter, whose source has a queue with a failing message and two behind it
my $source = new_source('source');
my $volume = PostgreSQL::Test::Utils::tempdir_short() . '/sidecar';
my $own_nats = OutboxNats->start(max_payload => 4096);
my $sidecar = OutboxSidecar->start('--source', source_conninfo($source), '--nats', $own_nats->url, '--data', $volume);

sub report_of_sidecar
{
	my ($name, $condition) = @_;

	wait_until(60, sub { sidecar_sql($volume, "SELECT $condition") eq 't' });
	append_to_file("$folder/$name.html", sidecar_sql($volume, 'SELECT outbox.report_html()'));
	return;
}

source_sql($source, 'app', q{SELECT outbox.subscribe_queue('OUTBOX', 'remote', subject => 'outbox.order.>');
	SELECT outbox.enqueue('order', '42', 'placed', '"PAYLOAD-3"') FROM generate_series(1, 3)});
wait_until(60, sub { source_sql($source, 'owner', 'SELECT count(*) FROM outbox.queued_message') == 3 });
source_sql($source, 'app', q{
	SELECT outbox.give_back('remote', event_id, attempt, 'no', '1 h') FROM outbox.receive('remote');
	SELECT outbox.enqueue_text('file', '1', 'large', repeat('x', 9000))});
report_of_sidecar('sidecar', q{dead_letters = 1 AND (SELECT sum(backlog) = 1 FROM outbox.status())
	AND (SELECT state = 'active' AND waiting = 0 FROM outbox.subscriptions) FROM outbox.trouble()});

# --- a large backlog
ask('CREATE DATABASE large');
ask('CREATE EXTENSION outbox', 'large');
wait_relay($node, 'large');
ask('SELECT outbox.pause()', 'large');
ask(q{SELECT count(outbox.enqueue(CASE WHEN i % 10 = 0 THEN 'rare' WHEN i % 10 < 4 THEN 'some' ELSE 'most' END, (i % 997)::text, 'e', '{}')) FROM generate_series(1, 30000) i}, 'large');
ask(q{SELECT outbox.enqueue('most', 'x', 'e', '{}', not_before => 'infinity')}, 'large');
ok(wait_for_query($node, 'large', q{SELECT sum(backlog) = 30001 FROM outbox.status() WHERE database = 'large'}), 'a large backlog');
# The backlog is too low while the relay is in the middle of reading a batch.
ok(wait_for_query($node, 'large', q{SELECT string_agg(aggregate_type, ' ' ORDER BY pending DESC), bool_and(abs(pending - expected) < 0.1 * 30000), abs(sum(pending) - 30001) < 10, bool_and(oldest IS NOT NULL)
	FROM outbox.report_backlog() JOIN (VALUES ('most', 18000), ('some', 9000), ('rare', 3000)) e(t, expected) ON t = aggregate_type}, expected => 'most some rare|t|t|t'), 'is estimated by type');
is(ask(q{SELECT bool_and((SELECT sum(a) FROM unnest(ages) a) BETWEEN pending - 4 AND pending + 4) FROM outbox.report_backlog()}, 'large'), 't', 'and age');
is(ask(q{SELECT count(*) FROM outbox.report_pending(100)}, 'large') <= 200, 1, 'from a bounded number of rows');
my $rows_read = q{SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_all_tables WHERE relname = 'log_0'};
my ($read_before, $shown, $read_after) = split(/\n/, ask(qq{
	BEGIN;
	INSERT INTO outbox.delivery (position, agg_hash, state, attempts, last_code, last_error)
		SELECT position, outbox.aggregate_hash(aggregate_type, aggregate_id), 'b', 1, 0, 'x' FROM outbox.log WHERE position > 27000;
	ANALYZE outbox.delivery, outbox.log_0;
	$rows_read;
	SELECT count(*) FROM outbox.report_blocked(5);
	$rows_read;
	ROLLBACK}, 'large'));
is($shown, 5, 'the first of many blocked aggregates');
cmp_ok($read_after - $read_before, '<', 10_000, 'are found without reading the log before them');
my $best = ask(q{
	DO $$ DECLARE t timestamptz; best interval := '1 h'; BEGIN
		FOR i IN 1 .. 3 LOOP t := clock_timestamp(); PERFORM outbox.report_html(); best := least(best, clock_timestamp() - t); END LOOP;
		PERFORM set_config('test.best', extract(epoch FROM best)::text, false);
	END $$;
	SELECT round(current_setting('test.best')::numeric * 1000)}, 'large');
diag("report_html() with 30,000 events pending: $best ms");
cmp_ok($best, '<', slack(3000), 'is made in time');
my $large = report('large', 'large');
ok(length($large) < 100_000, length($large) . ' characters');

# --- who may
ask(q{CREATE ROLE stranger LOGIN});
like(ask(q{SET ROLE monitor; SELECT left(outbox.report_html(), 15)}), qr/DOCTYPE/, 'a monitor');
is_deeply([ map { $_->[0] } sqlstates($node, $db, 'SET ROLE stranger; SELECT outbox.report_html()') ], ['42501'], 'nobody else');

# --- other encodings, and a server without the library
ask(q{CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0});
ask('CREATE EXTENSION outbox', 'latin');
is(ask(q{SELECT encode(convert_to(outbox.html_text(chr(246) || '<'), 'LATIN1'), 'hex')}, 'latin'), 'f6266c743b', 'a database of another encoding');
like(ask(q{SELECT outbox.report_html()}, 'latin'), qr/<\/html>/, 'has a report, too');
is(ask(q{SELECT outbox.html_text(E'a\x01\x7f\u0085\n<>&"''' || chr(128640))}), "a&#xFFFD;&#xFFFD;&#xFFFD;\n&lt;&gt;&amp;&quot;&#39;&#128640;", 'HTML of any text');
is(ask(q{SELECT string_agg(outbox.html_setting('x_url', u), ' ') FROM unnest('{nats://a:b@h:1\\,tls://t@i, http://u:p@h/t?password=x, nats://h}'::text[]) u}),
	'<code>nats://***@h:1</code> <code>tls://***@i</code> <code>http://***@h/t?***</code> <code>nats://h</code>', 'URLs are masked');
is(ask(q{SELECT outbox.html_setting('outbox.nkey_seed_file', '/etc/x')}), '<i>set, not shown</i>', 'paths are not shown');
is(ask(q{SELECT string_agg(outbox.html_scale(n)::text, ' ') FROM unnest('{NULL, 0, 4, 5, 10, 11, 99, 100, 101}'::float8[]) n}), '4 4 4 5 10 12 100 100 120', 'scales');

# --- the commands in a remedy
sub commands_in
{
	my ($remedy) = @_;
	my $html = ask("SELECT outbox.html_remedy(\$r\$$remedy\$r\$)") =~ s/&#39;/'/gr =~ s/&quot;/"/gr =~ s/&gt;/>/gr;

	return join(' ', $html =~ m{<pre>(.*?)</pre>}gs);
}

my @remedies = split(/\n/, ask('SELECT remedy FROM outbox.health_reasons'));
is_deeply([ map { commands_in($_) } @remedies ], [ map { join(' ', grep { /;$/ } remedy_statements($_)) } @remedies ],
	'each declared remedy has its statements as commands');
is(commands_in(q{As role "x SELECT 1;", run ALTER TABLE "a;""b" OWNER TO c; or ROLLBACK PREPARED '; </pre>'''; -- No.}),
	q{ALTER TABLE "a;""b" OWNER TO c; ROLLBACK PREPARED '; &lt;/pre>''';}, 'a name neither begins nor ends a command');

# --- the browser
my ($chromium) = grep { -x } map { my $name = $_; map { "$_/$name" } split(/:/, $ENV{PATH}) } qw(chromium-headless-shell chromium google-chrome);

# Checks what holds for every page, and returns what the browser has seen of each.
sub look_at
{
	my @names = @_;
	my ($out, $err) = ('', '');

	local $ENV{TMPDIR} = $ENV{TMPDIR} // $folder;
	IPC::Run::run([ 'node', abs_path(dirname(__FILE__) . '/../../..') . '/test/tools/report/look.js', $chromium,
			($ENV{OUTBOX_SHOTS} ? ('--shots', $ENV{OUTBOX_SHOTS}) : ()), map { "$folder/$_.html" } @names ],
		'<', \'', '>', \$out, '2>', \$err, IPC::Run::timeout(300));
	is($?, 0, 'the browser looks at the pages') || diag($err);
	my %seen = map { my $page = decode_json($_); ($page->{page} =~ s/\.html$//r => $page) } split(/\n/, $out);
	foreach my $name (@names)
	{
		my $seen = $seen{$name};

		is_deeply($seen->{faults}, [], "$name: nothing overflows, all can be read, in both schemes; tables sort")
		  or diag(join("\n", @{ $seen->{faults} // [] }));
		is_deeply($seen->{errors}, [], "$name: no errors");
		is(scalar(@{ $seen->{requests} }), 1, "$name: it asks the network for nothing") || diag("@{ $seen->{requests} }");
		is("$seen->{pwned} $seen->{scripts} $seen->{images}", 'undefined 1 0', "$name: nothing of the data runs");
		diag("$name: $seen->{sorted} clicks, contrast at least " . sprintf('%.1f', $seen->{worst}));
		is_deeply([ grep { /SELECT|outbox\.\w+\(/ } map { $_->{prose} } @{ $seen->{findings} } ], [],
			"$name: no SQL runs on in prose");
	}
	return %seen;
}

# The one finding of a page whose text matches.
sub finding
{
	my ($seen, $pattern) = @_;
	my @found = grep { $_->{prose} =~ $pattern } @{ $seen->{findings} };

	is(scalar(@found), 1, "one finding matches $pattern");
	return $found[0];
}

SKIP:
{
	skip 'no chromium', 1 unless $chromium;
	my %seen = look_at(qw(trouble empty large queues stuck sidecar));
	my $text = $seen{trouble}{text};
	foreach my $name (@hostile)
	{
		ok(index($text, substr($name, 0, 90)) >= 0, 'is shown as it is: ' . ($name =~ s/[^ -~]/?/gr =~ s/(.{40}).*/$1/r));
	}
	is($seen{trouble}{rows}{$_->[0]}, $_->[1], "$_->[0]: $_->[1] rows") foreach [ 'dead-letters', 52 ], [ 'blocked', 50 ], [ 'relays', 3 ], [ 'types', 11 ];
	is($seen{trouble}{verdict}, 'verdict critical', 'verdict');
	is($seen{empty}{verdict}, 'verdict ok', 'verdict of the empty one');
	is($seen{large}{rows}{backlog}, 3, 'backlog by type');
	like($text, qr/outbox\.discard\(/, 'advice');

	note 'figures';
	my ($tiles, $sections) = @{ $seen{stuck} }{qw(tiles sections)};
	unlike($seen{stuck}{text}, qr/nothing waits|No aggregate waits for a failed event/,
		'no figure denies that messages wait');
	like($tiles->{'To publish'}, qr/^To publish 0 /, 'no event is left to publish');
	like($tiles->{'To handle'}, qr/^To handle 4 oldest [\d.]+ \S+, 4 more parked$/, 'but messages are left to handle');
	is($seen{empty}{tiles}{'To handle'}, undef, 'a database without consumers has no such figure');
	like($tiles->{Blocked}, qr/ 0 .*by dead letters/, 'the blocked aggregates are only those of dead letters');
	like($sections->{$_}, qr/handler.* under Subscriptions/, "$_ says where handlers' failures are")
	  foreach qw(dead-letters blocked);
	like($seen{trouble}{sections}{blocked}, qr/Up to 50/, 'a list that is cut says so');

	note 'remedies';
	my %error_of = (
		invoices => 'INVOICE <b>declined', refunds => 'REFUND declined', loans => 'LOAN l1', rents => 'LOAN r1');
	foreach my $consumer (sort keys %error_of)
	{
		my $prose = finding($seen{stuck}, qr{OUTBOX/$consumer has})->{prose};

		is_deeply([ grep { index($prose, $_) >= 0 } values %error_of ], [ $error_of{$consumer} ],
			"$consumer: its own error is beside its remedy");
	}
	foreach my $consumer (qw(refunds loans))
	{
		my $parked = finding($seen{stuck}, qr{OUTBOX/$consumer has});
		my $ids = "SELECT id FROM outbox.parked_messages WHERE durable = '$consumer'";
		my $id = ask("$ids AND attempts > 0", 'stuck');
		my ($discard) = grep { /discard_parked\(.*, $id\);.*retry_parked/ } @{ $parked->{commands} };

		like($parked->{prose}, qr/Message $id\b.*\Q$error_of{$consumer}/, "$consumer: the id in the command is shown");
		ok($discard, 'a discard and its retry are one command') or next;
		ask($discard, 'stuck');
		is(ask($ids, 'stuck'), '', 'which works as copied');
	}
	my $dead = finding($seen{trouble}, qr/^dead letters/);
	my ($position, $oldest) = split(/\|/, ask('SELECT position, event_id FROM outbox.dead_letters ORDER BY 1 LIMIT 1'));
	like("@{ $dead->{commands} }", qr/position = $position;/, 'a command names a dead letter by its position');
	like($dead->{prose}, qr/Position $position\b.*$oldest/, 'which is shown with its event');

	note 'a sidecar';
	($tiles, $sections) = @{ $seen{sidecar} }{qw(tiles sections)};
	like($tiles->{$_}, qr/^$_ 1 /, "$_: 1") foreach 'To publish', 'Dead letters', 'Blocked';
	is_deeply([ grep { /handle|queue/ } keys %$tiles ], [], "it has no figure for its source's queue");
	like($sections->{subscriptions}, qr/ remote active .* \x{2013} \x{2013} ?$/, 'nor counts of its failures');
	like($sections->{subscriptions}, qr/queues are in the source.*not stored there yet/, 'it says what its row counts');
	like($sections->{source}, qr/ active /, 'it shows its source');
	unlike($seen{sidecar}{text}, qr/PAYLOAD-/, 'and no payload');
	unlike($seen{stuck}{text}, qr/source/, 'another database speaks of no source');
	my $blocked = finding($seen{sidecar}, qr/^aggregates blocked/);
	my $error = sidecar_sql($volume, 'SELECT last_error FROM outbox.dead_letters');
	like($blocked->{prose}, qr/Position .*\Q$error/, "the dead letter's error is beside its remedy");

	# A sidecar does not know of a paused queue.
	sidecar_sql($volume, $_) foreach grep { /discard/ } @{ $blocked->{commands} };
	source_sql($source, 'app', q{SELECT outbox.pause_subscription('OUTBOX', 'remote')});
	report_of_sidecar('calm',
		q{bool_and(verdict = 'ok') AND NOT EXISTS (TABLE outbox.subscriptions) FROM outbox.health()});
	my %later = look_at('calm');
	like($later{calm}{sections}{health}, qr/No problem was found.*leaves out the source's queues.*outbox-top/,
		'a good verdict says that it leaves out the queues');
	like($later{calm}{sections}{subscriptions}, qr/queues are in the source/, 'and so does its empty list');
}
is($sidecar->finish('TERM'), 0, 'the sidecar stops');

check_no_crash($node);
done_testing();
