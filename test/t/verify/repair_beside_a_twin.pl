# A seed draws a stream, its limits or its readers, a history and a loss. A twin stream on a second server has the same
# limits, gets the same events, and loses nothing. Then an operator follows docs/recovery.md, with its SQL as printed.
# That must bring the stream closer to its twin, and never further from it. Each reader must have handled the twin's
# events once.
#
# OUTBOX_REPAIR_SEEDS=1000-1499 runs other seeds. They run side by side, in rounds that share servers and an envelope.

use strict;
use warnings;

use Digest::MD5 qw(md5);
use File::Path qw(remove_tree);
use IPC::Run;
use JSON::PP;
use List::Util qw(sum0);
use OutboxArchive;
use OutboxReaders;
use OutboxRunbook qw(steps operate);
use OutboxSql;
use OutboxStreams qw(ask make_stream stream_config stored $QUICK_RETRIES);
use OutboxTest;
use OutboxVerify qw(server_programs delete_messages);
use PostgreSQL::Test::Utils;
use Test::More;

my @DATABASES = qw(postgres other);
my $SEEDS_IN_A_ROUND = 16;
my ($first_seed, $last_seed) = ($ENV{OUTBOX_REPAIR_SEEDS} // '8-33') =~ /^(\d+)-(\d+)$/
  or die 'OUTBOX_REPAIR_SEEDS must be like 100-199';
my ($nats, $twins, $node, $round);
my $repaired;

# ------------------------------------------------------------- what a seed draws

sub draw { my ($case, $below) = @_; return unpack('N', md5("$case->{seed} " . $case->{draws}++)) % $below }
sub one_of { my ($case, @choices) = @_; return $choices[ draw($case, scalar @choices) ] }

# Each event is its aggregate and the size of its payload.
sub draw_events
{
	my ($case) = @_;
	my $aggregates = one_of($case, 1, 1, 3, 40);
	my $largest = one_of($case, 10, 600);

	return [ map { [ draw($case, $aggregates), 1 + draw($case, $largest) ] } 1 .. draw($case, 40) ];
}

sub draw_limits
{
	my ($case) = @_;
	my @events = map { @$_ } @{ $case->{history} };
	my %count = (max_msgs => 1 + draw($case, 100));
	my %bytes = (max_bytes => 3000 + draw($case, 60_000));

	# A stream that discards new messages gets room for all, or the relay would wait for ever.
	return one_of($case, {%count}, {%count}, {%bytes}, {%bytes}, { %count, %bytes }, { max_age => 86_400 * 10**9 },
		{ max_msgs_per_subject => 1 + draw($case, 5) }, { max_msg_size => 1200, %count },
		{ discard => 'new', max_msgs => @events + 5, max_bytes => 2000 + sum0(map { 600 + $_->[1] } @events) });
}

sub draw_limited_stream
{
	my ($case) = @_;

	$case->{loss} = one_of($case,
		qw(restored restored created_again deleted absent purged purged_in_part messages_deleted none));
	$case->{limits} = draw_limits($case);
	# Two databases share the stream. It has room for the events after the loss, and for some of the others.
	if ($case->{seed} % 8 == 1)
	{
		$case->{shared} = 1;
		$case->{loss} = one_of($case, qw(created_again deleted purged));
		$case->{limits} = { max_msgs => @{ $case->{history}[3] } + 6 + draw($case, 20) };
	}
	$case->{limits}{storage} = $case->{loss} eq 'restored' || $case->{shared} || draw($case, 3) ? 'file' : 'memory';
	# The first two parts come before restarts of the server, and the last one comes after the loss.
	@{ $case->{history} }[ 0, 1 ] = ([], []) if $case->{limits}{storage} eq 'memory';
	$case->{history}[3] = [] if $case->{loss} eq 'absent';
	$case->{strangers} = $case->{loss} eq 'absent' ? 0 : one_of($case, 0, 0, 5);
	return;
}

# Such a stream has no limit of size, because then a reader's speed would decide what it gets.
sub draw_readers
{
	my ($case) = @_;
	my $is_newer = $nats->minor_version >= 12;
	my @losses = (qw(deleted created_again deleted restored), $is_newer ? qw(continued promoted) : ());

	# Each round has every kind of loss.
	$case->{loss} = $losses[ $case->{seed} / 2 % @losses ];
	$case->{loss} = 'deleted' if $round->{archived} && $case->{loss} eq 'promoted';
	$case->{readers} = { map { $_ => 1 } grep { draw($case, 6) } qw(subscription outside mirror sources) };
	$case->{limits} = { max_age => 7 * 86_400 * 10**9 };
	$case->{lags} = draw($case, 2);
	$case->{pending} = one_of($case, 0, 20, 20);
	$case->{replicas} = $nats->minor_version < 11 && draw($case, 2);
	$case->{from_now} = !$round->{archived} && draw($case, 2);
	if ($case->{loss} =~ /deleted|continued/ && draw($case, 3) == 0)
	{
		$case->{limits}{retention} = 'interest';
		delete @{ $case->{readers} }{qw(mirror sources)};
		$case->{readers}{outside} = 1;
	}
	# The inbox does not know a bare event that NATS has scheduled by its id.
	elsif ($is_newer && !$round->{archived} && $round->{envelope} ne 'bare' && draw($case, 3))
	{
		$case->{limits}{allow_msg_schedules} = \1;
	}
	return;
}

sub draw_case
{
	my ($seed) = @_;
	my $case = { seed => $seed, draws => 0, name => "S$seed", stream => "S$seed", readers => {}, wrong => {} };

	$case->{history} = [ map { draw_events($case) } 0 .. 3 ];
	$case->{limited} = !$round->{archived} && $seed % 2;
	$case->{limited} ? draw_limited_stream($case) : draw_readers($case);
	return $case;
}

# ---------------------------------------------------------------------- the twin

# Returns the subject, the size of the headers, and the bytes of each message that the server has had for us.
sub received
{
	my ($socket) = @_;
	my @messages;

	print {$socket} "PING\r\n";
	while ((my $line = readline($socket) // die 'the server has hung up') ne "PONG\r\n")
	{
		my @message = $line =~ /^HMSG (\S+) .* (\d+) (\d+)\r$/ or next;

		read($socket, my $bytes, $message[2] + 2);
		push @messages, [ @message[ 0, 1 ], substr($bytes, 0, -2) ];
	}
	return @messages;
}

sub store
{
	my ($server, @messages) = @_;
	my $socket = connect_to($server, '_ACK');

	foreach my $message (@messages)
	{
		my $line = '';

		printf {$socket} "HPUB %s _ACK %d %d\r\n%s\r\n", @$message[ 0, 1 ], length($message->[2]), $message->[2];
		$line = readline($socket) // die 'the server has hung up' while $line !~ /^\{/;
		die "a message was not stored: $line" if $line =~ /"error"/;
	}
	return;
}

sub enqueue_call
{
	my ($case, $aggregate, $size, @more) = @_;

	return sprintf(q{SELECT '%1$s', outbox.enqueue_text('%1$s', '%2$s', 'e', repeat('1', %3$d)%4$s);},
		$case->{name}, $aggregate, $size, join(', ', '', @more));
}

# The twin of a stream without a limit of size needs only the ids, and gets them whether or not the stream is there.
sub enqueue_unlimited
{
	my @calls = @_;
	my @messages;

	foreach my $row (split(/\n/, sql("BEGIN; @calls COMMIT")))
	{
		my ($name, $id) = split(/\|/, $row);
		my $headers = "NATS/1.0\r\nNats-Msg-Id: $id\r\n\r\n";

		push @messages, [ "$name.event.0", length($headers), $headers ];
	}
	return store($twins, @messages);
}

sub calls_of
{
	my ($part, @cases) = @_;
	my @calls;

	foreach my $case (@cases)
	{
		push @calls, map { enqueue_call($case, @$_) } @{ $case->{history}[$part] };
	}
	return @calls;
}

# Publishes a part of each history. The twins of limited streams get what went over the wire, byte for byte.
sub play
{
	my ($part, @cases) = @_;
	my @limited = grep { $_->{limited} } @cases;
	my $listener = connect_to($nats, map { "$_->{name}.event.*" } @limited);

	enqueue_unlimited(calls_of($part, grep { !$_->{limited} } @cases));
	foreach my $db (@DATABASES)
	{
		my @calls = calls_of($part, grep { $db eq ($_->{shared} && $part % 2 ? 'other' : 'postgres') } @limited);

		sql_in($db, "BEGIN; @calls COMMIT");
		wait_published($node, $db) or die 'the events were not published';
	}
	store($twins, received($listener));
	consume($_) foreach grep { $_->{readers}{outside} && !($_->{lags} && $part >= 2) } @cases;
	return;
}

sub add_strangers
{
	my ($case) = @_;

	foreach my $number (1 .. $case->{strangers} // 0)
	{
		my $headers = "NATS/1.0\r\nNats-Msg-Id: stranger $number\r\n\r\n";

		store($_, [ "$case->{stream}.event.stranger", length($headers), "${headers}text" ]) foreach $nats, $twins;
	}
	return;
}

# ---------------------------------------------------------------------- the loss

sub while_stopped
{
	my ($action, @cases) = @_;

	$nats->stop;
	$action->($nats->store_dir . "/jetstream/\$G/streams/$_", $nats->store_dir . "/$_.backup")
	  foreach map { $_->{stream} } grep { $_->{loss} eq 'restored' } @cases;
	$nats->restart;
	return await_streams(@cases);
}

sub lose
{
	my ($case) = @_;
	my $stream = $case->{stream};
	my %config = %{ stream_config($nats, $stream) };
	my $next = last_sequence($stream) + one_of($case, 1, 1000);
	my %ways = (
		created_again => sub { make_stream($nats, $stream, %config) },
		continued => sub { make_stream($nats, $stream, %config, first_seq => $next) },
		purged => sub { ask($nats, "STREAM.PURGE.$stream") },
		purged_in_part => sub { ask($nats, "STREAM.PURGE.$stream", { keep => 1 + draw($case, 20) }) },
		messages_deleted => sub { delete_messages($nats, $stream, grep { draw($case, 5) == 0 } map { $_->{seq} } $nats->dump($stream)) });

	ask($nats, "STREAM.DELETE.$stream") if $case->{loss} =~ /^(?:absent|deleted|created_again|continued|promoted)$/;
	$ways{ $case->{loss} }->() if $ways{ $case->{loss} };
	return;
}

sub purge_log
{
	my $kept = q{SELECT count(*) FROM outbox.purge(older_than => '0') WHERE action = 'kept'};

	return wait_for_query($node, 'postgres', $kept, expected => 0) || die 'the log keeps its events';
}

# Streams and inboxes forget the events so far. Those become forty days old, or leave the log before it has an archive.
sub begin_archive
{
	my @cases = @_;

	foreach my $case (@cases)
	{
		check_reader($case, 'subscription');
		ask($_, "STREAM.PURGE.$case->{stream}") foreach $nats, $twins;
	}
	purge_log() if $round->{late_archive};
	sql("ALTER SYSTEM SET outbox.archive_directory = '$round->{archived}'; SELECT pg_reload_conf()");
	return sql(q{UPDATE outbox.log SET created_at = created_at - interval '40 days';
		DELETE FROM outbox.inbox; DELETE FROM effects});
}

# A mirror that is to be promoted copies what the stream has now, and then falls behind.
sub add_heir
{
	my ($case) = @_;
	my $heir = "$case->{name}_heir";

	make_stream($nats, $heir, mirror => { name => $case->{stream} });
	wait_until(60, sub { last_sequence($heir) == last_sequence($case->{stream}) }) or die "$heir copies nothing";
	return make_stream($nats, $heir, verb => 'UPDATE', subjects => [$heir]);
}

sub live_until_the_loss
{
	my @cases = @_;
	my @subscribed = grep { $_->{readers}{subscription} } @cases;
	my @later = (q{not_before => now() + '2 s'}, q{headers => '{"Nats-Schedule": "@not_before"}'});

	add_consumer($_) foreach grep { $_->{readers}{outside} } @cases;
	start_subscriptions(grep { !$_->{from_now} } @subscribed);
	play(0, @cases);
	begin_archive(@cases) if $round->{archived};
	start_subscriptions(grep { $_->{from_now} } @subscribed);
	while_stopped(sub { system_or_bail('cp', '-a', @_) }, @cases);
	play(1, @cases);
	purge_log() if $round->{archived};
	while_stopped(sub { remove_tree($_[0]); rename($_[1], $_[0]) or die "could not restore $_[0]: $!" }, @cases);
	add_copies($_) foreach @cases;
	sql("SELECT outbox.pause_subscription('$_->{stream}', 'audit')") foreach grep { $_->{lags} } @subscribed;
	enqueue_unlimited(map { enqueue_call($_, 'later', 1, @later) } grep { $_->{limits}{allow_msg_schedules} } @cases);
	wait_published($node, 'postgres') or die 'the events were not scheduled';
	add_heir($_) foreach grep { $_->{loss} eq 'promoted' } @cases;
	return play(2, @cases);
}

sub start_subscriptions
{
	my @cases = @_;

	foreach my $case (@cases)
	{
		$case->{excluded} = contents($twins, $case->{name});
		subscribe($case, $case->{from_now});
	}
	return wait_for_query($node, 'postgres', 'SELECT count(*) = count(position) FROM outbox.subscriptions')
	  || die 'the subscriptions have not begun';
}

# ------------------------------------------------------------------- the runbook

sub step_for
{
	my ($case, $number) = @_;

	return (steps("The stream's readers"))[$number] =~ s/'(?:OUTBOX|order)'/'$case->{name}'/gr;
}

sub promote
{
	my ($case) = @_;

	$case->{stream} = "$case->{name}_heir";
	make_stream($nats, $case->{stream}, verb => 'UPDATE', subjects => ["$case->{name}.event.>"],
		draw($case, 3) == 0 ? %{ $case->{limits} } : ());
	return operate(route_call($case));
}

# A single server before 2.11 accepts this edit, but cannot open such a stream after a restart.
sub edit_replicas
{
	my ($count, @cases) = @_;

	make_stream($nats, $_, %{ stream_config($nats, $_) }, verb => 'UPDATE', num_replicas => $count)
	  foreach map { $_->{stream} } grep { $_->{replicas} } @cases;
	return;
}

sub prepare_readers_of
{
	my ($case) = @_;

	add_consumer($case) if $case->{readers}{outside};
	add_copies($case) if $nats->minor_version < 12 || $case->{loss} !~ /deleted|continued/;
	return if !$case->{readers}{subscription};
	sql(step_for($case, 0)) if $case->{from_now} && ($case->{limits}{retention} || $case->{loss} eq 'promoted');
	return sql("SELECT outbox.resume_subscription('$case->{name}', 'audit')") if $case->{loss} ne 'promoted';
	subscribe($case, 0);
	return sql("SELECT outbox.unsubscribe('$case->{name}', 'audit')");
}

# Both databases compare the stream during a pause, unless one has its turn first. Then NATS answers both at once.
sub repair_at_once
{
	my ($case) = @_;
	my $repair = "SET ROLE ops; SELECT outbox.verify(stream => '$case->{stream}', repair => true)";
	my $since = sql('SELECT now()');
	my $is_ready = "SELECT EXISTS (SELECT FROM outbox.verify_runs WHERE started_at > '$since' AND checked >= 0)
		OR EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 107 AND database = 0)";
	my $output = '';

	sql_in($_, 'SELECT outbox.pause()') foreach @DATABASES;

	my @calls = map { IPC::Run::start([ 'psql', '-Xqc', $repair, $node->connstr($_) ], '>&', \$output) } @DATABASES;

	wait_for_query($node, $_, $is_ready) or die 'a repair has not begun' foreach @DATABASES;
	$nats->freeze;
	sql_in($_, 'SELECT outbox.resume(); SELECT pg_sleep(0.05)') foreach @DATABASES;
	$nats->thaw;
	$_->finish or die "a repair has failed: $output" foreach @calls;
	return;
}

# Returns the events that are listed as left out.
sub repair
{
	my $listed = q{SELECT event_id FROM outbox.verify_findings
		WHERE finding = 'unverifiable' OR finding = 'missing' AND NOT repaired};

	sql_in($_, 'SET ROLE ops; SET client_min_messages = error;' . (steps('The stream is lost'))[0]) foreach @DATABASES;
	return { map { $_ => 1 } map { split(/\n/, sql_in($_, $listed)) } @DATABASES };
}

sub replay_what_no_repair_sends
{
	my @cases = @_;
	my @unreadable = grep { $_->{limits}{retention} } @cases;
	my ($recipe) = steps('Events that the log no longer has');

	$recipe =~ s/target_stream => 'OUTBOX'/dry_run => false/;
	sql($recipe =~ s{/var/lib/outbox-archive}{$round->{archived}}r) if $round->{archived};
	operate(step_for($_, 1)) foreach @unreadable;
	wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM outbox.replays WHERE state <> 'done'})
	  or die 'the replays are not done';
	operate(step_for($_, 2)) foreach @unreadable;
	return;
}

# ---------------------------------------------------------------- the properties

sub contents
{
	my ($server, $stream) = @_;

	return {} if stored($server, $stream) <= 0;
	return { map { ($_->{headers}{'x-original-event-id'} // $_->{msg_id}) => $_ } $server->dump($stream) };
}

sub last_sequence { my ($stream) = @_; return ask($nats, "STREAM.INFO.$stream")->{state}{last_seq} // 0 }

# How many messages a stream has acknowledged since it was created.
sub acknowledged
{
	my ($stream) = @_;
	my $info = ask($nats, "STREAM.INFO.$stream");

	return ($info->{state}{last_seq} // 0) + 1 - ($info->{config}{first_seq} // 1);
}

sub health { return sql('SELECT reason, detail FROM outbox.health()') }

sub findings_of
{
	my ($case, $health) = @_;

	return join(' ', ($health // health()) =~ /^(\w+)\|.*\b$case->{name}(?:_heir)?\b/gm);
}

sub check_alarm
{
	my ($case) = @_;
	my $lost = grep { @$_ } @{ $case->{history} }[ $case->{loss} eq 'restored' ? 1 : 0 .. 2 ];

	$case->{wrong}{'no alarm'} = $lost && !wait_until(30, sub { findings_of($case) =~ /stream_lost_events/ });
	return if !$lost || !$case->{limits}{retention} || $case->{readers}{subscription} && !$case->{lags};
	wait_until(30, sub { acknowledged($case->{stream}) || findings_of($case) =~ /stream_trouble/ }) if $case->{pending};
	$case->{wrong}{'dropped before a consumer was there'} = acknowledged($case->{stream});
	return;
}

# A database cannot know how much room the lost events of another one would take, so it may send more than the twin has.
sub check_stream
{
	my ($case, $listed) = @_;
	my ($stream, $before, $wrong) = @$case{qw(stream before wrong)};
	my ($twin, $after) = map { contents($_, $stream) } $twins, $nats;
	my $needed = grep { $twin->{$_} && !$before->{$_} } keys %$after;

	$repaired += $needed;
	$wrong->{'sent, although the twin has dropped it'} = acknowledged($stream) - $case->{sent} - $needed
	  if !$case->{shared};
	$wrong->{'displaced, although the twin has it'} = grep { $twin->{$_} && !$after->{$_} } keys %$before;
	$wrong->{'neither there nor listed'} = grep { !$after->{$_} && !$listed->{$_} } keys %$twin;
	return;
}

sub check_repair
{
	my @cases = @_;

	@$_{qw(before sent)} = (contents($nats, $_->{stream}), acknowledged($_->{stream})) foreach @cases;
	repair_at_once($_) foreach grep { $_->{shared} } @cases;

	my $listed = repair();

	check_stream($_, $listed) foreach @cases;
	$_->{sent} = acknowledged($_->{stream}) foreach @cases;
	repair();
	$_->{wrong}{'sent by a second repair'} = acknowledged($_->{stream}) - $_->{sent} foreach @cases;
	return;
}

sub check_reader
{
	my ($case, $kind) = @_;

	return if !$case->{readers}{$kind};

	my ($twin, $effects) = (contents($twins, $case->{name}), {});

	delete @$twin{ keys %{ $case->{excluded} } } if $kind eq 'subscription';
	wait_until(40, sub { $effects = effects($case, $kind); !grep { !$effects->{$_} } keys %$twin });
	$case->{wrong}{"$kind: missed"} += grep { !$effects->{$_} } keys %$twin;
	$case->{wrong}{"$kind: handled too often"} += grep { $effects->{$_} > ($twin->{$_} ? 1 : 0) } keys %$effects;
	return;
}

# A subscription records its doubts in a transaction of their own, which may follow that of its last event.
sub end_warnings
{
	my @cases = @_;

	operate((steps('The stream is lost'))[1]);
	operate(sql(q{SELECT substring(remedy FROM 'SELECT .*') FROM outbox.health() WHERE reason = 'messages_missed'}));

	my $health = health();

	$_->{wrong}{'health() still reports'} = findings_of($_, $health) foreach @cases;
	return !grep { findings_of($_, $health) } @cases;
}

sub check_readers
{
	my @cases = @_;

	# A reader that has this last event has seen all that the recovery has sent.
	enqueue_unlimited(map { enqueue_call($_, 'last', 1) } @cases);
	wait_published($node, 'postgres') or die 'the events were not published';
	foreach my $case (@cases)
	{
		check_reader($case, $_) foreach qw(subscription outside);
	}
	wait_until(30, sub { end_warnings(@cases) });
	$node->stop;
	edit_replicas(1, @cases);
	# The streams must outlast a restart. It also spares the mirrors their long wait for a lost consumer.
	while_stopped(sub { }, @cases);
	foreach my $case (@cases)
	{
		$case->{wrong}{'emptied by a restart'} = !$case->{limits}{retention} && stored($nats, $case->{stream}) == 0;
		check_reader($case, $_) foreach copies($case);
	}
	return;
}

sub report
{
	my ($case) = @_;
	my $wrong = $case->{wrong};
	my @drawn = grep { $case->{$_} } qw(shared strangers lags pending replicas from_now);

	return is(join('; ', map { "$_: $wrong->{$_}" } grep { $wrong->{$_} } sort keys %$wrong), '',
		join(' ', "seed $case->{seed}:", $case->{loss}, JSON::PP->new->canonical->encode($case->{limits}),
			sort(keys %{ $case->{readers} }), @drawn));
}

# ----------------------------------------------------------------------- a round

# The messages of an atomic batch could not be handed to the twin one by one.
sub route_call
{
	my ($case) = @_;
	my $config = encode_json({ %{ $case->{limits} }, $case->{limited} ? (allow_atomic => \0) : () });

	return "SELECT outbox.route('$case->{name}', '$case->{stream}', '$case->{name}.event.{aggregate_id}',
		stream_config => '$config');";
}

sub start_servers
{
	my ($number) = @_;
	my @programs = server_programs();

	$round = { seed => "round $number", draws => 0, archived => $number % 7 == 2 ? archive_directory() : '' };
	$round->{envelope} = (qw(bare binary structured binary structured))[ $number % 5 ];
	$round->{late_archive} = $number % 2;
	$round->{database_down} = draw($round, 2);
	($nats, $twins) = map { OutboxNats->start(program => $programs[ $number % @programs ]) } 1, 2;
	note('nats-server 2.', $nats->minor_version, ', ', JSON::PP->new->canonical->encode($round));
	$node = new_cluster("round$number", nats => $nats, extra => $QUICK_RETRIES . <<"CONF");
outbox.envelope = $round->{envelope}
outbox.connect_timeout = 20s
outbox.ack_timeout = 60s
max_worker_processes = 48
log_statement = none
CONF
	use_node($node);
	sql(q{CREATE DATABASE other; CREATE ROLE ops; SELECT outbox.grant_operator('ops')});
	sql_in('other', q{CREATE EXTENSION outbox; SELECT outbox.grant_operator('ops')});
	sql(q{SET client_min_messages = error; SELECT outbox.inbox_configure('of another stream', '1 s')});
	return prepare_readers($nats);
}

sub await_streams
{
	my @cases = @_;

	return wait_until(60, sub { !grep { stored($nats, $_->{stream}) < 0 } @cases }) || die 'a stream is not there';
}

sub suffer_the_loss
{
	my @cases = @_;

	sql_in($_, 'SET ROLE ops;' . (steps('The stream is restored from its backup'))[0]) foreach @DATABASES;
	wait_state($node, $_, 'paused') or die 'the relay does not pause' foreach @DATABASES;
	enqueue_unlimited(map { (enqueue_call($_, 0, 1)) x ($_->{pending} // 0) } @cases);
	$node->stop if $round->{database_down};
	lose($_) foreach @cases;
	$round->{database_down} ? $node->start : $node->reload;
	promote($_) foreach grep { $_->{loss} eq 'promoted' } @cases;
	sql_in($_, 'SET ROLE ops; SELECT outbox.resume()') foreach @DATABASES;
	return await_streams(@cases);
}

sub run_round
{
	my @cases = @_;
	my @read = grep { !$_->{limited} } @cases;

	sql(join('', 'BEGIN;', map({ route_call($_) } @cases), 'COMMIT'));
	sql_in('other', join('', 'BEGIN;', map({ route_call($_) } grep { $_->{shared} } @cases), 'COMMIT'));
	await_streams(@cases);
	make_stream($twins, $_->{name}, %{ stream_config($nats, $_->{name}) }, retention => 'limits') foreach @cases;
	live_until_the_loss(@cases);
	suffer_the_loss(grep { $_->{loss} ne 'absent' } @cases);
	check_alarm($_) foreach @read;
	edit_replicas(3, @read);
	prepare_readers_of($_) foreach @read;
	add_strangers($_) foreach @cases;
	play(3, @cases);
	wait_for_query($node, 'postgres', 'SELECT count(*) = 0 FROM outbox.events WHERE not_before > now()')
	  or die 'the scheduled events are not due';
	replay_what_no_repair_sends(@read);
	lose($_) foreach grep { $_->{loss} eq 'absent' } @cases;
	check_repair(grep { $_->{limited} } @cases) if !$round->{archived};
	check_readers(@read);
	report($_) foreach @cases;
	check_no_crash($node);
	$_->stop foreach $nats, $twins;
	return;
}

foreach my $number (int($first_seed / $SEEDS_IN_A_ROUND) .. $last_seed / $SEEDS_IN_A_ROUND)
{
	start_servers($number);
	run_round(map { draw_case($_) } grep { int($_ / $SEEDS_IN_A_ROUND) == $number } $first_seed .. $last_seed);
}
cmp_ok($repaired, '>', 0, 'the repairs have brought events back') if defined $repaired;
done_testing();
