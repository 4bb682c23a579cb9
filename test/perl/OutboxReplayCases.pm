# OutboxReplayCases.pm
#
# Draws histories of two databases that share their archives, and then replays with their requests, targets and
# damage. OutboxReplayOracle.pm and t/twin/replays.pl judge the outcome.

package OutboxReplayCases;

use strict;
use warnings;

use Exporter 'import';
use IPC::Run;
use JSON::PP;
use List::Util qw(any);
use OutboxArchive;
use OutboxHistory;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT = qw(begin_replays seed_replays draw_history end_history draw_replay run_replay end_replay);

our $SETTINGS = "outbox.retention = -1\noutbox.retry_max_delay = 200ms\njit = off\nlog_statement = none";

my ($node, $nats, $clickhouse, $command, $is_steady);

# The modules call rand() too, so the draws have a generator of their own.
my $state;
sub fraction { $state = ($state * 48271 + 11) % 2147483647; return $state / 2147483647 }
sub pick { my @choices = @_; return $choices[ fraction() * @choices ] }

# Draws without putting back, so that a short run meets every choice.
my %decks;
sub deal
{
	my @choices = @_;
	my $deck = $decks{"@choices"} //= [];

	@$deck = @choices unless @$deck;
	return splice(@$deck, fraction() * @$deck, 1);
}

# What is drawn from now on depends only on this seed.
sub seed_replays
{
	($state) = @_;
	%decks = ();
	fraction() foreach 1 .. 3;
	return;
}

# The choices that a run has. What a target refuses for its size depends on which messages are in flight.
sub allowed { my @choices = @_; return grep { !$is_steady || !/max_bytes/ } @choices }

# Begins a run on servers that are new.
#   node
#   clickhouse without it, there are only the log and files
#   nats       with a monitoring port
#   command    the path of outbox-replay; default: the one in PATH
#   steady     1: draws nothing whose outcome depends on timing
sub begin_replays
{
	my (%opt) = @_;

	($node, $nats, $clickhouse, $is_steady) = @opt{qw(node nats clickhouse steady)};
	$command = $opt{command} // 'outbox-replay';
	$nats->tool('create', 'OUTBOX', 'outbox.>,own.>');
	use_node($node);
	return sql('CREATE ROLE reader LOGIN');
}

sub quote { my ($text) = @_; return "'" . $text =~ s/'/''/gr . "'" }

# ------------------------------------------------------------------- histories

sub create_database
{
	my ($history, $name) = @_;
	my $db = { name => $name, names => [$name], events => [], own => deal('', '', ", subject => 'own.x'") };
	my ($encoding, $envelope) = split(' ', deal(map { ("UTF8 $_", "LATIN1 $_") } qw(binary structured bare)));
	my %settings = (
		envelope => $envelope,
		subject_template => 'outbox.{aggregate_type}.' . deal('{aggregate_id}.{event_type}', '{event_path}'),
		cloudevents_source => deal('', "urn:$name"),
		stream_config => deal(allowed('{}', '{"max_bytes": 9000}', '{"retention": "interest"}', '{"max_msgs": 7}',
			'{"max_msgs_per_subject": 1}', '{"max_age": "200ms"}', '{"allow_msg_schedules": true}')),
		archive_compression => pick(qw(gzip zstd)),
		archive_directory => $history->{is_volatile} ? '' : $history->{directory},
		archive_url => $clickhouse ? $clickhouse->url(table => $history->{table}) : '');

	run($history, 'postgres', "CREATE DATABASE $name TEMPLATE template0 ENCODING '$encoding' LOCALE 'C';"
		  # Only under a dump's setting may the archive's URL have a password.
		  . 'SET check_function_bodies = off;'
		  . join('', map { "ALTER DATABASE $name SET outbox.$_ = '$settings{$_}';" } sort keys %settings));
	run($history, $name, q{CREATE EXTENSION outbox; SELECT outbox.grant_reader('reader');
		CREATE TABLE item (surname text, id serial PRIMARY KEY); SELECT outbox.capture('item')});
	return { %$db, %settings };
}

sub run
{
	my ($history, $name, $statement) = @_;

	$history->{text} .= "\\c $name\n$statement;\n";
	return sql_in($name, "SET client_encoding = 'UTF8'; $statement");
}

sub draw_event
{
	my ($db) = @_;
	my $names = join(', ', map { quote($_) } pick('order', 'bücher'), pick(1, 2, q{o'\\n}), pick('was.paid', 'made'));
	my $option = pick('', '', $db->{own}, q{, headers => '{"to": "é"}'}, ", content_type => 'text/plain'");

	return deal(0 .. 5) == 0 ? q{INSERT INTO item VALUES ('Jörg');} : pick(
		qq{SELECT outbox.enqueue($names, '{"zz": 1.10, "a": "é"}'$option);},
		qq{SELECT outbox.enqueue_text($names, 'Müller'$option);},
		qq{SELECT outbox.enqueue_text($names, ' {"b":"ü", "a":1}'$option);},
		qq{SELECT outbox.enqueue_bytes($names, '\\x00ff0a'$option);},
		qq{BEGIN; SELECT outbox.enqueue($names, '0'); ROLLBACK;});
}

# Publishes some events, and notes their messages.
sub publish
{
	my ($history, $db) = @_;

	run($history, $db->{name}, join("\n", map { draw_event($db) } 1 .. 14));
	wait_published($node, $db->{name}) or die 'not published';
	my %message = map { $_->{msg_id} => $_ } $nats->dump('OUTBOX');
	my $after = @{ $db->{events} } ? $db->{events}[-1]{position} : 0;

	foreach my $line (split(/\n/, sql_in($db->{name}, qq{SET client_encoding = 'UTF8';
		SELECT position, event_id, aggregate_type, aggregate_id, event_type,
			to_char(created_at AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')
		FROM outbox.events WHERE position > $after ORDER BY 1})))
	{
		my %event = (place => 'log', database => $db->{name});

		@event{qw(position id aggregate_type aggregate_id event_type time)} = split(/\|/, $line);
		push @{ $db->{events} }, { %event, message => $message{ $event{id} } };
	}
	return;
}

sub purge
{
	my ($history, $db) = @_;
	my $said;

	wait_until(60, sub {
		$said = run($history, $db->{name}, q{SELECT action, reason FROM outbox.purge(older_than => '0')});
		return $said !~ /^kept/m || $said =~ /could not be archived/;
	}) or die "not purged: $said";
	return like($said, qr/engine.*$history->{engine}/, 'a range stays for its engine') if $said =~ /^kept/m;
	$_->{place} = 'archive' foreach @{ $db->{events} };
	return;
}

sub draw_table
{
	my ($history) = @_;
	my $definition = $clickhouse->definition =~ s/outbox_events/$history->{table}/r;

	$history->{engine} = deal(qw(Replacing Replacing MergeTree volatile)) =~ s/volatile/pick(qw(Buffer Memory))/er;
	$history->{is_volatile} = $history->{engine} =~ /Buffer|Memory/;
	$definition =~ s/ReplacingMergeTree\(archived_at\)/MergeTree/ if $history->{engine} eq 'MergeTree';
	$definition =~ s/ENGINE = .*/ENGINE = Memory/s if $history->{engine} eq 'Memory';
	$definition =~ s/,\s+day .*/) ENGINE = Buffer(default, outbox_events, 1, 999, 999, 9999, 9999, 9999999, 9999999)/s
	  if $history->{engine} eq 'Buffer';
	return $clickhouse->query($definition);
}

sub draw_history
{
	my ($number) = @_;
	my $history = { directory => archive_directory(), table => "events$number", engine => 'none', text => '' };

	draw_table($history) if $clickhouse;
	$history->{databases} = [ map { create_database($history, "$_$number") } qw(app hr) ];
	foreach my $db (@{ $history->{databases} })
	{
		foreach my $range (1 .. deal(0, 2, 3, 3))
		{
			publish($history, $db);
			purge($history, $db);
			# The default ce-source would change with the name.
			next if $db->{cloudevents_source} eq '' || deal(qw(keep rename)) eq 'keep';
			my $name = $db->{name} =~ /(.*)_new/ ? $1 : "$db->{name}_new";

			run($history, 'postgres', "ALTER DATABASE $db->{name} RENAME TO $name");
			push @{ $db->{names} }, $db->{name} = $name;
		}
		publish($history, $db);
	}
	if ($history->{is_volatile}) { $clickhouse->kill9; $clickhouse->restart }
	return $history;
}

sub end_history
{
	my ($history) = @_;

	sql("DROP DATABASE $_->{name}") foreach @{ $history->{databases} };
	return $nats->api('STREAM.PURGE.OUTBOX', '');
}

# -------------------------------------------------------------------- requests

sub draw_filter
{
	my ($case) = @_;
	my @all = @{ $case->{db}{events} };
	my @here = grep { $_->{place} eq $case->{place} } @all;
	my ($from, $to) = sort { $a->{position} <=> $b->{position} } map { pick(@all, (@here) x 2) } 1, 2;
	my $unit = pick(qw(time position));
	my @names = @{ pick([], [], [], ['event_type'], ['aggregate_type'], [qw(aggregate_type aggregate_id)]) };

	return {
		(map { $_ => $from->{$_} } @names),
		pick(0, 0, 1) ? ("from_$unit" => $from->{$unit}) : (),
		pick(0, 1) ? ("to_$unit" => $to->{$unit}) : (),
		pick(0 .. 7) ? () : (subject => $from->{message}{subject}) };
}

sub matches
{
	my ($filter, $event) = @_;
	my %value = (%$event, subject => $event->{message}{subject});

	return !(any { ($filter->{$_} // $value{$_}) ne $value{$_} } qw(subject event_type aggregate_type aggregate_id))
	  && $value{position} >= ($filter->{from_position} // 0) && $value{position} <= ($filter->{to_position} // 9**9)
	  && $value{time} ge ($filter->{from_time} // '') && $value{time} le ($filter->{to_time} // 'z');
}

# A request without a start begins where its source begins, and one without an end stops where its source ends.
sub find_requested
{
	my ($case) = @_;
	my ($db, $filter) = @$case{qw(db filter)};
	my $bound = $case->{place} eq 'log' ? 'from' : 'to';
	my @matching = grep { matches($filter, $_) } @{ $db->{events} };
	my @here = grep { $_->{place} eq $case->{place} } @matching;

	push @{ $case->{causes} }, 'no archive files' unless any { $_->{place} eq 'archive' } @{ $db->{events} };
	return @here unless any { /^${bound}_/ } keys %$filter;
	push @{ $case->{causes} }, 'retention has removed'
	  if $bound eq 'from'
	  && any { $_->{place} ne 'log' && matches({ %$filter{qw(from_time from_position)} }, $_) } @{ $db->{events} };
	push @{ $case->{causes} }, 'still in the log' if $bound eq 'to' && @here < @matching;
	return @matching if $bound eq 'from' || $case->{by} eq 'sql';
	# The command reads an archive without its database, so it refuses any end beyond the archive's.
	my @archived = grep { $_->{place} eq 'archive' } @{ $db->{events} };

	$case->{ends_after_archive} = @archived && !any {
		$_->{position} >= ($filter->{to_position} // 9**9) || $_->{time} ge ($filter->{to_time} // 'z')
	} @archived;
	push @{ $case->{causes} }, 'archive ends' if $case->{ends_after_archive};
	return @matching if @archived;
	$case->{warning} = 'no published events' if @matching;
	return;
}

# The case's text gets the request as a line for psql.
sub ask_nats
{
	my ($case, $what, $json) = @_;

	$case->{text} .= "\\! nats request '\$JS.API.$what' '$json'\n";
	return $nats->api($what, $json);
}

# The consumer never reads, so the replay must say so if a message is gone.
sub draw_consumer
{
	my ($case) = @_;
	my $name = $case->{stream};
	my ($retention, $filter, $limit) = split(' ',
		$case->{limit} = deal('interest > -1', 'interest none.> -1', 'interest outbox.order.> -1', 'interest > 1'));

	ask_nats($case, "STREAM.CREATE.$name",
		qq({"name": "$name", "subjects": ["$name.>"], "retention": "$retention", "max_msgs_per_subject": $limit}));
	ask_nats($case, "CONSUMER.DURABLE.CREATE.$name.c", encode_json({ stream_name => $name,
		config => { durable_name => 'c', ack_policy => 'explicit', filter_subject => "$name.$filter" } }));
	$case->{may_have_note} = 1;
	return;
}

sub draw_target
{
	my ($case, @requested) = @_;
	my $kind = $case->{target} = deal(qw(created created created beside limited limited used consumed unprefixed));
	my $name = $case->{stream};

	$case->{prefix} = $name if $kind ne 'unprefixed';
	push @{ $case->{causes} }, 'belong to stream "OUTBOX".*prefix' if $kind eq 'unprefixed';
	# nats-server 2.9 takes a message that nearly fits, and then removes the oldest, in spite of "discard": "new".
	push @{ $case->{causes} }, 'maximum bytes', $nats->minor_version < 10 ? 'no longer has' : ()
	  if $kind =~ /created|beside/ && $case->{db}{stream_config} =~ /max_bytes/;
	ask_nats($case, "STREAM.CREATE.beside_$name", qq({"name": "beside_$name", "subjects": ["$name.other.>"]}))
	  if $kind eq 'beside';
	push @{ $case->{causes} }, 'no stream listens(?!.*create)'
	  if $kind eq 'beside' && any { $_->{subject} =~ /^own/ } @requested;
	return draw_consumer($case) if $kind eq 'consumed';
	return if $kind !~ /limited|used/;
	$case->{limit} = deal(allowed('"max_msgs": 9', '"max_bytes": 5000', '"max_msgs_per_subject": 1',
		'"retention": "interest"', '"max_msgs": 9, "discard": "new"'));
	ask_nats($case, "STREAM.CREATE.$name", qq({"name": "$name", "subjects": ["$name.>"], $case->{limit}}));
	foreach my $subject (map { "$name.earlier.$_" } $kind eq 'used' ? 1 .. 6 : ())
	{
		$case->{text} .= "\\! nats pub $subject x\n";
		$nats->tool('publish', $subject, 'x');
	}
	push @{ $case->{causes} }, 'no longer has', 'maximum messages';
	# Among other messages, a stream's counters do not show which ones this limit has removed.
	$case->{may_have_note} = $kind eq 'used' && $case->{limit} =~ /per_subject/;
	return;
}

# Returns what undoes the damage.
sub damage_source
{
	my ($case, $history) = @_;
	my @files = map { glob("$history->{directory}/outbox-$_-*.jsonl.*") } @{ $case->{db}{names} };

	if ($case->{source} eq 'clickhouse' && deal(qw(plain limited plain)) eq 'limited')
	{
		$case->{user} = pick(qw(limited limited readonly));
		push @{ $case->{causes} }, 'Limit for rows', 'readonly';
	}
	return sub { } if $case->{source} ne 'archive' || !@files || deal(qw(whole damaged whole whole)) eq 'whole';
	my $file = pick(@files);

	$case->{damage} = pick('removed', 'changed') . " $file";
	rename($file, "$history->{directory}/aside") or die "rename: $!";
	append_to_file($file, substr(slurp_file("$history->{directory}/aside"), 0, -9) . pick('', 'x' x 9))
	  if $case->{damage} =~ /^changed/;
	push @{ $case->{causes} }, quotemeta($file);
	return sub { rename("$history->{directory}/aside", $file) };
}

# Strikes while a slow replay is under way.
sub strike
{
	my ($case, $has_ended) = @_;
	my $fault = $case->{fault} // return;

	push @{ $case->{causes} }, '^3: .*connect' if $fault eq 'outage';
	wait_until(60, sub { ($nats->info($case->{stream}) // { last_seq => 0 })->{last_seq} > 0 || $has_ended->() });
	return if $has_ended->();
	if ($fault eq 'outage')
	{
		$nats->stop;
		wait_until(20, $has_ended) or fail('the command ends without NATS') if $case->{by} eq 'command';
		return $nats->restart;
	}
	$nats->api('STREAM.' . uc($fault) . ".$case->{stream}", '');
	$case->{removed} = 1;
	push @{ $case->{causes} }, 'no longer has', 'no stream', 'does not exist';

	# A deletion removes the stream's files last, also those of a stream that the replay has just created again.
	push @{ $case->{causes} }, 'error opening msg block file' if $fault eq 'delete';
	return;
}

# These two return whether the replay is done, what it has said, and its batch id.
sub by_sql
{
	my ($case, $place) = @_;
	my $name = $case->{db}{name};
	my %given = (%{ $case->{filter} }, target_stream => $case->{stream}, target_prefix => $case->{prefix},
		rate => $case->{rate}, $case->{source} => $place);

	$case->{call} = 'SELECT batch_id FROM outbox.replay('
	  . join(', ', map { "$_ => " . quote($given{$_}) } grep { defined $given{$_} } sort keys %given) . ')';
	my ($code, $id, $said) = $node->psql($name, "SET client_encoding = 'UTF8'; $case->{call}");
	return (0, $said) if $code != 0;
	my $has_ended = sub { replay_field($node, $name, $id, 'state') =~ /done|stopped/ };

	strike($case, $has_ended);
	wait_until(60, $has_ended) or die "$case->{call} does not end";
	$nats->api("STREAM.UPDATE.$case->{stream}",
		encode_json({ %{ $nats->stream_config($case->{stream}) }, max_bytes => 999_999 }))
	  if replay_field($node, $name, $id, 'last_error') =~ /maximum bytes/ && !$case->{fault};
	# A resume must not turn a failure into done.
	sql_in($name, "SELECT outbox.replay_resume('$id')");
	wait_until(60, $has_ended) or die "$case->{call} does not end after a resume";
	my $end = replay_field($node, $name, $id, 'state, last_error');
	$case->{note} = sql_in($name, "SELECT to_jsonb(r) ->> 'note' FROM outbox.replays r WHERE batch_id = '$id'");
	return ($end eq 'done|', $end, $id);
}

sub by_command
{
	my ($case, $place) = @_;
	my $db = $case->{db};
	my $login = $node->connstr($db->{name}) . ' user=reader';
	my %given = (%{ $case->{filter} }, stream => $case->{stream}, subject_prefix => $case->{prefix},
		rate => $case->{rate}, to_nats => $nats->url,
		defined $place ? ("from_$case->{source}" => $place, database => $db->{name}) : (from_database => $login));
	my $said = '';

	$given{routes_from} = $login if $case->{source} eq 'clickhouse';
	$given{connect_timeout} = '500ms' if ($case->{fault} // '') eq 'outage';
	my @command = ($command, '--create-stream',
		map { ('--' . s/_time$//r =~ s/^subject$/topic/r =~ tr/_/-/r, $given{$_}) }
		grep { defined $given{$_} } sort keys %given);
	$case->{call} = "@command";
	my $run = IPC::Run::start(\@command, '<', \'', '>', \$said, '2>&1');
	my $has_ended = sub { $run->pump_nb if $run->pumpable; return !$run->pumpable };

	strike($case, $has_ended);
	if ($case->{interrupt_at})
	{
		wait_until(60, sub { $nats->info($case->{stream})->{last_seq} >= $case->{interrupt_at} || $has_ended->() });
		$run->signal('INT') unless $has_ended->();
	}
	$run->finish;
	# To go on as the command says must not turn a failure into done.
	if ($run->full_result(0) >> 8 == 130)
	{
		push @command, split(' ', ($said =~ /to go on, add (.*?);/)[0]);
		$said = '';
		($run = IPC::Run::start(\@command, '<', \'', '>', \$said, '2>&1'))->finish;
	}
	($case->{note}) = $said =~ /outbox-replay: note: (.*)/;
	return ($run->full_result(0) == 0, ($run->full_result(0) >> 8) . ": $said", $said =~ /^batch (\S+):/m);
}

sub draw_interruption
{
	my ($case, @requested) = @_;

	@$case{qw(fault rate)} = (deal("$case->{by} outage", qw(purge delete)) =~ s/.* //r, 2 * @requested)
	  if @requested > 5 && $case->{target} eq 'created' && deal($case->{by}, 'fault') eq 'fault';
	@$case{qw(interrupt_at rate)} = (@requested / 2 + ($case->{target} eq 'used' ? 6 : 0), 2 * @requested)
	  if @requested > 5 && $case->{target} =~ /limited|used/ && $case->{by} eq 'command';
	return;
}

# Draws a replay into this stream, and prepares its source and its target. The caller owes end_replay().
# The case has the messages that are "requested", and patterns for the "causes" for which the replay may fail.
sub draw_replay
{
	my ($history, $stream) = @_;
	my $case = { db => $history->{databases}[ deal(0, 1) ], stream => $stream, causes => [], text => '' };
	my @sources = (qw(log archive), $clickhouse ? 'clickhouse' : ());

	@$case{qw(by source)} = split(' ', deal(map { ("sql $_", "command $_") } @sources));
	$case->{place} = $case->{source} eq 'log' ? 'log' : 'archive';
	# To the command, each name in a directory is a database of its own.
	@$case{qw(by source)} = @{ pick([qw(sql archive)], $clickhouse ? [qw(command clickhouse)] : ()) }
	  if "@$case{qw(by source)}" eq 'command archive' && @{ $case->{db}{names} } > 1;
	$case->{filter} = draw_filter($case);
	my @requested = map { $_->{message} } find_requested($case);
	draw_target($case, @requested);
	$case->{requested} = \@requested;
	$case->{undo} = damage_source($case, $history);
	draw_interruption($case, @requested) if !$is_steady;
	$case->{address} = $history->{directory} if $case->{source} eq 'archive';
	$case->{address} = $clickhouse->url(table => $history->{table}, user => $case->{user})
	  if $case->{source} eq 'clickhouse';
	return $case;
}

# Returns whether the replay is done, what it has said, and its batch id.
sub run_replay
{
	my ($case) = @_;

	return $case->{by} eq 'sql' ? by_sql($case, $case->{address}) : by_command($case, $case->{address});
}

sub end_replay
{
	my ($case) = @_;

	$case->{undo}->();
	$nats->api("STREAM.DELETE.$case->{stream}", '') if $nats->info($case->{stream});
	return;
}

1;
