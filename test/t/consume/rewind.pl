# rewind_subscription() gives the handler the whole stream again, or refuses, or raises the alarm for what is gone.
# failing_handlers.pl also rewinds while messages fail.

use strict;
use warnings;

use OutboxDocs qw(page_text);
use OutboxSql;
use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', extra => "jit = off\nmax_worker_processes = 12\noutbox.workers = 0");
my $rewind = q{SELECT outbox.rewind_subscription('S', 'd')};
my $partial = q{SELECT outbox.rewind_subscription('S', 'd', partial => true)};
my $resume = q{SELECT outbox.resume_subscription('S', 'd')};

prepare_handler($node);
use_server($nats);

sub rebuild { my ($call) = @_; return sql('BEGIN; ' . ($call // $rewind) . '; TRUNCATE effects; COMMIT') }

# The worker may need a moment to record what it has seen of the stream.
sub refused
{
	my ($call, $pattern, $name) = @_;
	my $said;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_until(20, sub { ($said = "@{ (sqlstates($node, 'postgres', $call))[0] }") =~ $pattern }), $name)
	  || diag($said);
}

sub begin_with
{
	my ($count, @case) = @_;

	begin_case(@case);
	publish(('s.a') x $count);
	return handled($count) || die 'the messages are not handled';
}

# What looks like a rebuild, and is none.
begin_with(200, '"retention": "limits"');
like(error_of(q{BEGIN; SELECT outbox.alter_subscription('S', 'd', inbox => 'new'); ROLLBACK}),
	qr/NOTICE.*rewind_subscription/s, 'a new inbox gives a notice that names the rewind');
like(error_of(q{SELECT outbox.unsubscribe('S', 'd', forget => true)}), qr/NOTICE.*rewind_subscription/s,
	'so does forgetting');
rebuild("SELECT outbox.subscribe('S', 'd', 'public.handle', from_now => true); $rewind");
ok(handled(200), 'a subscription can be rewound before it has connected, also with from_now');

sql(q{SELECT outbox.inbox_configure('S/d', retention => '90 days');
	SELECT outbox.inbox_accept_version(c, gen_random_uuid(), 'order', '1', 7) FROM unnest('{S/d, other}'::text[]) c});
rebuild() foreach 1 .. 3;
ok(handled(200), 'after several rewinds, each message has one effect');
is(sql('SELECT consumer FROM outbox.inbox_version'), 'other', 'its own versions are forgotten, and no others');
is(sql(q{SELECT retention FROM outbox.inbox_consumers WHERE consumer = 'S/d'}), '90 days', 'the retention stays');
shows(q{lag = '0'}, 'the subscription is idle');
like(sql("BEGIN; $rewind; SELECT lag IS NULL FROM outbox.subscriptions; ROLLBACK"), qr/^t$/m,
	'a rewind makes its lag unknown, although the former worker still runs');
$node->restart;
publish('s.a');
shows('(position, applied, duplicates, missed, doubts) = (201, 1, 0, 0, 0)', 'a rollback or a restart rewinds nothing');

sql(q{CREATE ROLE stranger; SELECT outbox.grant_consumer('stranger')});
refused("SET ROLE stranger; $_", qr/^42501 .*another role/, "a stranger may not run $_")
  foreach $rewind, q{SELECT outbox.take_over_consumer('S', 'd')};
like(error_of("BEGIN ISOLATION LEVEL REPEATABLE READ; $rewind"), qr/ERROR.*READ COMMITTED/s, 'nor an old snapshot');
refused("SELECT outbox.alter_subscription('S', 'd', inbox => 'named'); $partial", qr/^55000 .*backfill or a replay/s,
	'an inbox that was chosen by name is refused');
refused("SELECT outbox.subscribe('S', 'e', 'handle'), outbox.alter_subscription('S', 'e', inbox => 'S/d'); $partial",
	qr/^55000 .*alter_subscription\('S', 'e'/s, 'so is one that another subscription uses');
sql("CREATE FUNCTION again(m outbox.message) RETURNS void LANGUAGE sql AS \$\$ $rewind \$\$;
	SELECT outbox.alter_subscription('S', 'd', handler => 'again', poison_policy => 'block')");
publish('s.a');
shows(q{last_error ~ 'cannot rewind its own'}, 'a handler cannot rewind its own subscription');
end_case();

foreach my $subject (undef, 's.a')
{
	my $alarm = defined $subject ? 'doubts > 0' : 'missed = 10';

	begin_with(30, '"retention": "limits"', $subject);
	pause();
	$nats->api('STREAM.PURGE.S', '{"seq": 11}');
	rebuild();
	shows(q{state = 'paused'}, 'a pause stays');
	sql($resume);
	ok(handled(20), 'a rewind that could not know of a purge gives the rest');
	shows($alarm, 'and raises the alarm');
	sql(q{SELECT outbox.forget_missed('S', 'd')});
	refused($rewind, qr/^55000 .*first messages.*backfill or a replay/s, 'from then on it is refused');
	rebuild($partial);
	ok(handled(20), 'unless it is partial');
	shows('missed = 0 AND doubts = 0', 'which raises no alarm');
	pause();
	rebuild($partial) foreach 1, 2;
	publish(('s.a') x 15);
	$nats->api('STREAM.PURGE.S', '{"keep": 5}');
	sql($resume);
	shows($alarm, 'except for messages that the subscription has never had');
	end_case();

	foreach my $retention (qw(interest workqueue))
	{
		begin_with(10, qq{"retention": "$retention"}, $subject);
		refused($rewind, qr/^55000 .*acknowledged.*backfill or a replay/s, "$retention retention is refused");
		wait_until(20, sub { $nats->info('S')->{messages} == 0 }) or die 'the messages stay';
		pause();
		publish(('s.a') x 3);
		sql(q{SELECT outbox.unsubscribe('S', 'd')});
		rebuild("SELECT outbox.subscribe('S', 'd', 'handle', subject => nullif('${\ ($subject // '')}', '')); $rewind");
		ok(handled(3), 'a rewind that does not know the retention keeps the waiting messages');
		shows($alarm, 'and raises the alarm');
		end_case();
	}
}

begin_with(10, '"retention": "limits"');
$nats->api('STREAM.MSG.DELETE.S', '{"seq": 5}');
rebuild();
shows('position = 10 AND missed = 1', 'a message that was deleted from the middle is missed');
$nats->api('STREAM.PURGE.S', '');
refused($rewind, qr/^55000 .*first messages/s, 'an idle worker notices a purge');
end_case();

# A repair puts old events behind newer ones, and only the inbox hides that.
begin_with(10, '"retention": "limits"');
pause();
$nats->tool('delete', 'S');
$nats->tool('create', 'S', 's.>');
publish(('s.a') x 3);
sql($resume);
shows('position = 3 AND doubts > 0', 'a subscription goes on in a stream that was created again');
sql(q{SELECT outbox.forget_missed('S', 'd')});
$node->restart;
publish('s.a');
shows('position = 4', 'and after a restart');
refused($rewind, qr/^55000 .*lost or restored.*replay/s, 'a rewind of that stream is refused');
rebuild($partial);
ok(handled(4), 'unless it is partial');
refused($rewind, qr/^55000 .*lost or restored/s, 'and the next one is refused again');
end_case();

begin_with(5, '"retention": "limits"');
sql('UPDATE gate SET open_up_to = 5');
publish(('s.a') x 10);
wait_for_query($node, 'postgres', 'SELECT reached = 15 FROM outbox.subscription_position') or die 'not received';
pause();
rebuild($partial);
$nats->api('STREAM.PURGE.S', '{"keep": 2}');
sql("UPDATE gate SET open_up_to = NULL; $resume");
shows('missed = 8', 'a partial rewind does not forgive messages that were received and never handled');
end_case();

# Rewinds a stream of 200 messages, and adds so many while the handler is held back.
sub overtake_rebuild
{
	my ($count) = @_;

	rebuild("$partial; $resume; UPDATE gate SET open_up_to = 0");
	shows('held = 64', 'a rebuild has received its first messages');
	publish(('s.a') x $count);
	sql('UPDATE gate SET open_up_to = NULL');
	return handled(64 + 200) || die 'the rest is not handled';
}

foreach my $subject (undef, 's.a')
{
	begin_with(200, '"max_msgs": 200', $subject);
	publish('s.a');
	shows('position = 201', 'a stream is at its limit');
	overtake_rebuild(200);
	shows('missed = 0 AND doubts = 0', 'messages that were handled before a partial rewind may go during it');
	sql(q{SELECT outbox.forget_missed('S', 'd')});
	overtake_rebuild(201);
	shows(defined $subject ? 'doubts > 0' : 'missed = 1', 'but one that was never handled raises the alarm');
	end_case();
}

begin_with(200, '"max_msgs": 200');
overtake_rebuild(200);
shows('missed = 200 - 64', 'all losses count if the stream was whole at the rewind');
pause();
sql(q{SELECT outbox.forget_missed('S', 'd')});
$nats->tool('delete', 'S');
$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"], "max_msgs": 200}');
publish(('s.a') x 400);
overtake_rebuild(200);
shows('missed = 200 - 64', 'or if it was replaced');
end_case();

# A worker that runs between the two calls passes the messages of the new subjects.
begin_case('"retention": "limits"', 's.a');
publish(qw(s.b s.a) x 5);
handled(5) or die 'the messages are not handled';
like(page_text('docs/reference/subscriptions.md'), qr/change the filter too, .* in the same transaction/,
	'a new filter belongs into the transaction of the rewind');
rebuild("$rewind; SELECT outbox.alter_subscription('S', 'd', subject => 's.>')");
ok(handled(10), 'and then applies to the whole stream');
end_case();

# The rewind comes before the subscription has seen the new stream, which is empty, longer, or begins later.
foreach my $case ([ 0, '' ], [ 15, '' ], $ENV{NEWER_NATS_SERVER} ? [ 15, ', "first_seq": 11' ] : ())
{
	my ($count, $start) = @$case;

	use_server($nats = OutboxNats->start(program => $ENV{NEWER_NATS_SERVER})) if $start;
	begin_with(10, '"retention": "limits"', 's.a');
	pause();
	$nats->tool('delete', 'S');
	$nats->api('STREAM.CREATE.S', qq({"name": "S", "subjects": ["s.>"]$start}));
	publish(('s.b') x $count) if $count;
	rebuild("$rewind; $resume");
	shows('doubts > 0', "a loss during a pause raises the alarm: $count messages$start");
	refused($rewind, qr/^55000 .*lost or restored/s, 'and the next rewind is refused');
	end_case();
}

$nats->api("STREAM.CREATE.S_$_", qq({"name": "S_$_", "subjects": ["s.$_"]})) foreach 0, 1;
publish(("s.$_") x 10) foreach 0, 1;
sql(q{SELECT outbox.subscribe_partitions('S', 'd', 'public.handle', 2)});
my $has_all = 'SELECT count(*) = 20 AND count(DISTINCT (subject, sequence)) = 20 FROM effects';
wait_for_query($node, 'postgres', $has_all) or die 'the partitions are not handled';
rebuild();
ok(wait_for_query($node, 'postgres', $has_all), 'one call rewinds all partitions');
refused(q{SELECT outbox.rewind_subscription('S_1', 'd')}, qr/^55000 .*\('S', 'd'\)/s, 'a single one is refused');
$nats->api('STREAM.PURGE.S_1', '');
refused($rewind, qr/^55000 .*"S_1"/, 'and so are all, if one has lost its beginning');

check_no_crash($node);
done_testing();
