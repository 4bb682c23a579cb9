# After a sidecar's failure or outbox.source_resend(), events are published again with a higher ce-sequence, and the
# stream drops those copies. A verify still finds the events, and nothing sends one of them without its successors.

use strict;
use warnings;

use IPC::Run;
use OutboxArchive;
use OutboxBridge;
use OutboxClickhouse;
use OutboxLife qw(alter_system);
use OutboxReplay;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source');
my $node = new_cluster('sidecar', nats => $nats,
	extra => "outbox.max_payload = 2000\noutbox.connect_timeout = 60s\noutbox.ack_timeout = 60s");
my @log = ('--from-database', $node->connstr('postgres'));
my $replays = 0;

sub on { return $node->safe_psql('postgres', $_[0]) }
sub figures { return on("SELECT checked, missing, unverifiable, out_of_order, repaired FROM outbox.verify($_[0])") }
sub target { $replays++; return "target_stream => 'R$replays', target_prefix => 'r$replays'" }

sub outcome
{
	my ($answer) = sqlstates($node, 'postgres', "SELECT outbox.replay($_[0], " . target() . ')');

	return "@$answer";
}

sub remove_message
{
	my ($message) = grep { attribute($_, 'type') eq $_[0] } $nats->dump('OUTBOX');

	return $nats->api('STREAM.MSG.DELETE.OUTBOX', qq({"seq": $message->{seq}}));
}

# The type of each aggregate's event with the highest ce-sequence, which is what the manual's read model ends with.
sub read_model
{
	my @messages = sort { attribute($a, 'sequence') <=> attribute($b, 'sequence') } map { $nats->dump($_) } @_;
	my %row = map { attribute($_, 'subject') => attribute($_, 'type') } @messages;

	return join(' ', @row{ sort keys %row });
}

sub remove_sidecar
{
	on('DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
	$source->safe_psql('shop',
		q{SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'sidecar'});
	return;
}

sub start_sidecar
{
	end_lease($source);
	bridge_to($node, 'postgres', $source);
	return wait_bridge($node, 'postgres', q{state = 'active'}) || die 'no takeover';
}

sub replace_sidecar
{
	remove_sidecar();
	start_sidecar();
	return wait_finished($source) || die 'not published';
}

# $more has the arguments that choose the source of the replays.
sub refuses_parts
{
	my ($name, $more) = @_;

	# Two neighbours in a page can have the same microsecond, so this is the time of the first event.
	my $query = q{SELECT created_at FROM outbox.events WHERE event_type = 'placed'};
	my $placed_at = on($query) || source_sql($source, 'owner', $query);

	like(outcome("$more$_"), qr/^55000 /, "$name: a replay with " . s/ =>.*//r . ' is refused')
	  foreach q{event_type => 'paid'}, q{subject => 'outbox.order.*.paid'}, "to_time => '$placed_at'";
	like(outcome("$more$_"), qr/^00000 /, "$name: $_ is not, because it leaves out no later event")
	  foreach q{event_type => 'refunded'}, q{event_type => 'shipped'}, q{subject => 'outbox.order.>'};

	my ($remedy) = outcome("${more}event_type => 'paid'") =~ /(SELECT .*;)/ or return fail("$name: a remedy");
	wait_replay($node, 'postgres', on($remedy), 'done');
	is(read_model('OUTBOX', "R$replays"), 'refunded shipped', "$name: the remedy leaves a read model right");
	ok((grep { attribute($_, 'type') eq 'paid' } $nats->dump("R$replays")), "$name: and sends the wanted event");
	return;
}

sub command_refuses_parts
{
	my ($name, @from) = @_;

	command_checks_all([ 'outbox-replay', @from, @$_ ], 2, [qr/\A\z/], [qr/ce-sequence/],
		"outbox-replay refuses such a part of $name: @$_")
	  foreach [qw(--event-type paid)], [qw(--topic outbox.order.*.paid)], [qw(--topic paid)];
	command_checks_all([ 'outbox-replay', @from, '--event-type', 'shipped' ], 0, [qr/^all +1 /m], [], 'a harmless part');
	command_checks_all([ 'outbox-replay', @from ], 0, [qr/^all +5 /m], [], 'the whole');
	return;
}

# ------------------------------------------------------------- a lost report

start_sidecar();
$nats->freeze;
source_sql($source, 'app', q{
	SELECT outbox.enqueue('order', a, t, '{}')
	FROM (VALUES ('1', 'placed'), ('2', 'ordered'), ('2', 'shipped'), ('1', 'paid'), ('1', 'refunded')) e (a, t)});
wait_for_query($node, 'postgres', 'SELECT count(*) = 5 FROM outbox.events');

my $blocker = $source->background_psql('shop');
$blocker->query_safe('BEGIN; LOCK outbox.source_version IN EXCLUSIVE MODE');
$nats->thaw;
wait_for_query($node, 'postgres', 'SELECT count(published_at) = 5 FROM outbox.events');
remove_sidecar();
$blocker->quit;
start_sidecar();
wait_finished($source) or die 'not published';
is($nats->info('OUTBOX')->{messages}, 5, 'the stream has dropped the copies of the successor');
is(figures(''), '5|0|0|0|0', 'verify finds the first copies');

my $since = on('SELECT min(position) FROM outbox.events');
my $paid = on(q{SELECT position FROM outbox.events WHERE event_type = 'paid'});
refuses_parts('the log', "from_position => $since, ");
like(outcome("from_position => $since, to_position => $paid"), qr/^55000 /, 'to_position is refused too');
like(($node->psql('postgres', q{SELECT outbox.replay(event_type => 'paid')}))[2], qr/WARNING: .*ce-sequence/,
	'a dry run warns');
command_refuses_parts('the log', @log, '--from-position', $since);

wait_bridge($node, 'postgres', 'saved') or die 'not saved';
replace_sidecar();
refuses_parts('the source, on the next sidecar', '');

# ------------------------------------------------------------------ a resend

remove_sidecar();
end_lease($source);
source_sql($source, 'owner', 'SELECT outbox.source_resend()');
start_sidecar();
wait_for_query($node, 'postgres', 'SELECT count(published_at) = 5 FROM outbox.events');
is($nats->info('OUTBOX')->{messages}, 5, 'the stream drops the resent events');
is(figures(''), '5|0|0|0|0', 'and verify finds them');
refuses_parts('after a resend', '');

remove_message($_) foreach qw(paid shipped);
is(figures(''), '5|2|0|0|0', 'verify still finds what is missing');
is(figures('repair => true'), '5|2|0|0|1', 'a repair leaves out an event that would look newer than its successor');
is(read_model('OUTBOX'), 'refunded shipped', 'so a read model stays right');
like(on(q{SELECT detail FROM outbox.verify_findings ORDER BY position DESC LIMIT 1}), qr/replay its aggregate/,
	'the finding says what to do');
wait_replay($node, 'postgres',
	start_replay($node, 'postgres', q{aggregate_type => 'order', aggregate_id => '1', target_stream => 'OUTBOX'}),
	'done');
is(figures('') . ' ' . read_model('OUTBOX'), '5|0|0|0|0 refunded shipped', 'and that works');

# ------------------------------------------------------------------ archives

my $directory = archive_directory();
my $clickhouse = OutboxClickhouse::find() && OutboxClickhouse->start;

alter_system($node, "outbox.archive_directory = '$directory'");
alter_system($node, sprintf(q{outbox.archive_url = '%s'}, $clickhouse->url)) if $clickhouse;
wait_finished($source) or die 'not published';
purge_all($node, 'postgres');
command_refuses_parts('the files', '--from-archive', $directory);
command_refuses_parts('ClickHouse', '--from-clickhouse', $clickhouse->url) if $clickhouse;
like(outcome("archive => '$directory', event_type => 'paid'"), qr/^38000 .*ce-sequence/, 'so does outbox.replay()');

# ------------------------------------------- calls while a dead letter returns

source_sql($source, 'app', q{SELECT outbox.enqueue_text('file', '1', 'dead', repeat('x', 3000))});
wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.dead_letters');
wait_bridge($node, 'postgres', 'saved') or die 'not saved';
on(q{SELECT outbox.pause(aggregate_type => 'held')});
wait_bridge($node, 'postgres', 'saved') or die 'not saved';
remove_sidecar();

# A full backlog keeps the successor from reading, and a frozen NATS keeps the calls' workers busy.
on(q{SELECT outbox.enqueue('note', '1', 'lost', '{}'); SELECT outbox.flush()});
remove_message('lost');
on(q{SELECT outbox.pause(aggregate_type => 'held'); SELECT outbox.enqueue('held', '1', 'held', '{}')});
alter_system($node, 'outbox.max_pending = 1');
start_sidecar();
is(on('SELECT count(*) FROM outbox.dead_letters'), 0, 'the successor is active before it has the dead letter');

sub start_call
{
	my $call = { output => '' };

	$call->{run} = IPC::Run::start([ 'psql', '-XAtq', '-d', $node->connstr('postgres'), '-c', $_[0] ],
		'&>', \$call->{output});
	return $call;
}

sub result_of { $_[0]{run}->finish; return $_[0]{output} }

my $erasure = q{SELECT erased, remaining FROM outbox.erase('order', '2') WHERE place = 'stream OUTBOX'};
my $own = on(q{SELECT position FROM outbox.events WHERE event_type = 'lost'});
my $repair = "SELECT missing, repaired FROM outbox.verify(from_position => $own, to_position => $own, repair => true)";

$nats->freeze;
my @calls = map { start_call($_) } $erasure, $repair;
wait_for_query($node, 'postgres', q{
	SELECT count(*) = 2 FROM pg_stat_activity
	WHERE backend_type = 'outbox replay' AND backend_start < now() - interval '300 ms'});
alter_system($node, 'outbox.max_pending = 0');
wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.dead_letters');
$nats->thaw;
is(result_of($calls[0]), "2|0\n", 'an erasure outlasts the return of the dead letter');
is(result_of($calls[1]), "1|1\n", 'and so does a repair');

# The bridge keeps new workers out until it commits.
$blocker = $node->background_psql('postgres');
$blocker->query_safe('BEGIN; SELECT outbox.restart_workers()');
@calls = map { start_call($_) } $erasure, $repair;
within(2, sub { on(q{SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'outbox replay'}) == 2 });
$blocker->quit;
is(result_of($_), "0|0\n", 'a call that begins meanwhile waits') foreach @calls;

# ------------------------------------------------------------- two takeovers

# The sidecar fails when it has read the events. Returns a time at which the first one is published.
sub repeat_event
{
	my ($id, $type, @later) = @_;

	$nats->freeze;
	source_sql($source, 'app',
		"SELECT outbox.enqueue('day', '$id', t, '{}') FROM unnest('{@{[ join(',', $type, @later) ]}}'::text[]) t");
	wait_for_query($node, 'postgres', "SELECT count(*) = 1 FROM outbox.events WHERE event_type = '$type'");
	remove_sidecar();
	$nats->thaw;
	start_sidecar();
	wait_for_query($node, 'postgres',
		"SELECT count(published_at) = 1 FROM outbox.events WHERE event_type = '$type'");
	wait_for_query($source, 'shop',
		"SELECT NOT EXISTS (SELECT FROM outbox.source_event e JOIN outbox.source_receipt r ON e.n <@ r.open"
		  . " WHERE e.event_type = '$type')");
	return on('SELECT now()');
}

my $morning = on('SELECT now()');
my $midnight = repeat_event(1, 'before_midnight');
repeat_event(1, 'after_midnight');
like(outcome("aggregate_type => 'day', from_time => '$morning', to_time => '$midnight'"),
	qr/^00000 /, 'a replay may end between two takeovers that have each repeated an event of one aggregate');

# The first copy of an event that both takeovers repeat may be older than what the first of them has published.
$morning = on('SELECT now()');
on(q{SELECT outbox.pause(subject => 'outbox.day.2.twice')});
wait_bridge($node, 'postgres', 'saved') or die 'not saved';
repeat_event(2, 'once', 'twice');
repeat_event(3, 'unrelated');
on(q{SELECT outbox.resume(subject => 'outbox.day.2.twice')});
wait_for_query($node, 'postgres', q{SELECT count(published_at) = 1 FROM outbox.events WHERE event_type = 'twice'});
like(outcome("aggregate_type => 'day', from_time => '$morning', event_type => 'once'"),
	qr/^55000 /, 'but it may not leave out an event that both have repeated');

check_no_crash($node);
done_testing();
