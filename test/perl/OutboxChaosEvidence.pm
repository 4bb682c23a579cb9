# OutboxChaosEvidence.pm
#
# Reads all that a chaos run has left behind, for OutboxChaosCheck and OutboxChaosHealth.
# Times are those of the monotonic clock. The evidence is a hash of:
#
#   transactions   the writers' journals; known: their events by id, with outcome and end
#   events         by id: those of outbox.events, and those that only the archive has
#   forks          where a copy took over (OutboxChaosDisasters); forgotten, in each: the events that it lacked, by id
#   messages       of all streams, also wiped ones, in the order in which they were stored
#   effects        of the handlers, in their order
#   archived       the lines of the archive
#   dumps          what the restored dumps have
#   samples        what health() said; calms, outages, repairs, majorities: what the scenes did

package OutboxChaosEvidence;

use strict;
use warnings;

use Carp;
use Digest::MD5 qw(md5_hex);
use Exporter 'import';
use File::Basename qw(basename);
use IPC::Run;
use List::Util qw(max);
use MIME::Base64 qw(decode_base64);
use OutboxArchive qw(archived_lines problems);
use OutboxChaosCheck;
use OutboxChaosWatcher;
use OutboxChaosWriter;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(clock_gettime CLOCK_MONOTONIC CLOCK_REALTIME);

our @EXPORT = qw(load_evidence read_stream);

my $MOST_RESTORES = 3;
my $boot_time = clock_gettime(CLOCK_REALTIME) - clock_gettime(CLOCK_MONOTONIC);

sub load_evidence
{
	my ($chaos) = @_;
	my $evidence = {
		(map { $_ => $chaos->{$_} // [] } qw(calms outages repairs majorities forks)),
		begin => $chaos->{begin},
		policy => $chaos->{shape}{policy},
		envelope => $chaos->{deployment}{envelope},
		routes => $chaos->{routes},
		memory => [ values %{ $chaos->{memory} } ],
	};

	load_journals($evidence, $chaos);
	load_events($evidence, $chaos);
	load_archive($evidence, $chaos);
	load_forgotten($evidence, $_) foreach @{ $evidence->{forks} };
	$evidence->{dumps} = [ map { restore($chaos, $_) } grep { $_ } (reverse @{ $chaos->{dumps} // [] })[ 0 .. $MOST_RESTORES - 1 ] ];
	load_messages($evidence, $chaos);
	wait_until(60, sub { $chaos->retry_parked; load_effects($evidence, $chaos); !unhandled($evidence) });
	$evidence->{samples} = [ read_samples("$chaos->{folder}/health") ];
	load_logs($evidence, $chaos);
	note(join(', ', map { my $part = $evidence->{$_}; (ref($part) eq 'HASH' ? keys %$part : @$part) . " $_" }
		qw(transactions events messages dead effects archived dumps samples calms outages repairs majorities forks)));
	return $evidence;
}

# The rows of a query, as hashes with these keys.
sub rows
{
	my ($node, $db, $query, @columns) = @_;

	return map { my %row; @row{@columns} = split(/\|/, $_, -1); \%row } split(/\n/, $node->safe_psql($db, $query));
}

sub load_journals
{
	my ($evidence, $chaos) = @_;

	$evidence->{transactions} = [ read_journal(@{ $chaos->{journals} }) ];
	foreach my $transaction (@{ $evidence->{transactions} })
	{
		$evidence->{known}{ $_->{id} } = { %$_, outcome => $transaction->{outcome}, end => $transaction->{end} } foreach @{ $transaction->{events} };
	}
	return;
}

sub load_events
{
	my ($evidence, $chaos) = @_;
	my $query = q{
		SELECT e.event_id, e.position, e.aggregate_type, e.aggregate_id, e.publish_state, coalesce(d.state = 'x', false), d.state,
			extract(epoch FROM pg_xact_commit_timestamp(l.xmin)), e.published_at
		FROM outbox.events e JOIN outbox.log l ON l.position = e.position LEFT JOIN outbox.delivery d ON d.position = e.position};
	my $forked = max(0, map { $_->{crashed} } @{ $evidence->{forks} });

	$evidence->{events} = {};
	foreach my $event (rows($chaos->{node}, 'postgres', $query, qw(id position type aggregate state discarded delivery committed published)))
	{
		my $own = $evidence->{known}{ $event->{id} };

		# A timestamp says nothing if the clock was set then, or if retention or a restore may have moved the row.
		$event->{committed} = '' if $chaos->{deployment}{retention} || !$own || $own->{end} < $forked || abs(($event->{committed} || 0) - $boot_time - $own->{end}) > 1000;
		$event->{times} = ($evidence->{events}{ $event->{id} }{times} // 0) + 1;
		$evidence->{events}{ $event->{id} } = $event;
	}
	$evidence->{left} = $chaos->{node}->safe_psql('postgres', q{
		SELECT (SELECT count(*) FROM outbox.request), (SELECT count(*) FROM outbox.pauses), (SELECT count(*) FROM outbox.dead_letters),
			(SELECT count(*) FROM outbox.blocked_aggregates), (SELECT count(*) FROM pg_prepared_xacts),
			(SELECT count(*) FROM outbox.in_flight_positions())});
	return;
}

# The writers' payloads have no escapes other than those of their quotes.
sub unquote { my ($text) = @_; return $text =~ s/\\"/"/gr }

sub archived_event
{
	my ($file, $line) = @_;
	my %field = $line =~ /"(\w+)":("(?:[^"\\]++|\\.)*+"|\w+)/g;

	s/^"(.*)"$/$1/s foreach values %field;
	# The archive does not say whether an event was a dead letter once.
	return { file => basename($file), id => $field{event_id}, position => $field{position}, type => $field{aggregate_type}, aggregate => $field{aggregate_id},
		body => md5_hex(unquote($field{payload})), published => $field{published_at}, times => 1, delivery => 'unknown',
		$field{state} eq 'discarded' ? (state => 'failed', discarded => 't') : (state => $field{state}, discarded => 'f') };
}

sub archived_events
{
	my (@files) = @_;

	return map { my $file = $_; map { archived_event($file, $_) } archived_lines($file) } @files;
}

# A file from before a restart is not deleted if its range is archived again. It is unknown then, and has only copies.
sub archive_problems
{
	my ($chaos, $archived) = @_;
	my @problems = split(/\n/, problems($chaos->{node}, 'postgres'));
	my %unknown = map { /^(.*): outbox.archives does not know this file/ ? ($1 => 1) : () } @problems;
	my %is_kept = map { $_->{id} => 1 } grep { !$unknown{ $_->{file} } } @$archived;
	my %is_needed = map { $_->{file} => 1 } grep { !$is_kept{ $_->{id} } } @$archived;

	return grep { !/^(.*): outbox.archives does not know this file/ || $is_needed{$1} } @problems;
}

# After the log, because retention goes on: what leaves the log is in the archive by then. A file may be replaced while it is read.
# Of the directories from before a fork, only the files that the database knows belong to its archive.
sub load_archive
{
	my ($evidence, $chaos) = @_;
	my $inherited = "SELECT directory || '/' || file FROM outbox.archive_files WHERE directory <> '$chaos->{archive}'";
	my $read = sub { [ archived_events(split(/\n/, $chaos->{node}->safe_psql('postgres', $inherited)), glob("$chaos->{archive}/*.jsonl.*")) ] };

	@{$evidence}{qw(archived archive_problems)} = ([], []);
	return if !$chaos->{deployment}{retention};
	wait_until(30, sub { $evidence->{archived} = eval { $read->() } }) or croak "the archive can't be read: $@";
	$evidence->{events}{ $_->{id} } //= $_ foreach @{ $evidence->{archived} };
	wait_until(30, sub { !@{ $evidence->{archive_problems} = [ archive_problems($chaos, $evidence->{archived}) ] } });
	return;
}

# What the crashed primary has and the copy never had. It is read in single-user mode, so that it publishes nothing.
sub load_forgotten
{
	my ($evidence, $fork) = @_;
	my $node = $fork->{node};
	my $file = $node->basedir . '/events';
	my $statement = "COPY (SELECT event_id, position, aggregate_type, aggregate_id FROM outbox.log) TO '$file'\n";
	my @events = archived_events(glob("$fork->{archive}/*.jsonl.*"));
	my $log = '';

	IPC::Run::run([ 'postgres', '--single', '-D', $node->data_dir, qw(-c shared_preload_libraries= -c exit_on_error=on postgres) ], '<', \$statement, '>&', \$log)
	  or croak "the crashed primary can't be read: $log";
	foreach my $line (split(/\n/, slurp_file($file)))
	{
		push @events, { times => 1, delivery => '' };
		@{ $events[-1] }{qw(id position type aggregate)} = split(/\t/, $line);
	}
	$fork->{forgotten} = { map { $_->{id} => $_ } grep { !$fork->{inherited}{ $_->{id} } && !$evidence->{events}{ $_->{id} } } @events };
	note($node->name . ' had ' . keys(%{ $fork->{forgotten} }) . ' events that were forgotten');
	return;
}

# Into another database of the same server, where it could publish if it were armed.
sub restore
{
	my ($chaos, $dump) = @_;
	my $node = $chaos->{node};
	my $db = basename($dump->{file}) =~ tr/./_/r;
	my $error = '';

	$node->safe_psql('postgres', "CREATE DATABASE $db");
	IPC::Run::run([ 'pg_restore', '--exit-on-error', '-d', $node->connstr($db), $dump->{file} ], '>', \$error, '2>&1')
	  or return { %$dump, name => $db, error => $error || 'no message', events => {} };
	# It is the copy's relay that reports this, once it has started.
	wait_for_query($node, $db, q{SELECT bool_or(reason = 'not_armed') FROM outbox.health()});
	my ($facts) = rows($node, $db, q{
		SELECT (SELECT string_agg(coalesce(reason, verdict), ' ') FROM outbox.health()), (SELECT count(*) FROM effects),
			(SELECT count(*) FROM outbox.inbox) - (SELECT count(*) FROM outbox.parked_message),
			(SELECT string_agg(file, ' ') FROM outbox.archive_files)}, qw(health effects inbox files));

	return { %$dump, %$facts, name => $db, files => { map { basename($_) => 1 } split(' ', $facts->{files}) },
		events => { map { $_->{id} => $_->{state} } rows($node, $db, 'SELECT event_id, publish_state FROM outbox.events', qw(id state)) } };
}

# A line of "natstool dump --times". The body is the digest of the event's payload, and bytes is that of the whole message's.
sub parse_message
{
	my ($stream, $line) = @_;
	my ($time, $seq, undef, $id, undef, $encoded) = split(/\t/, $line, 7);
	my $bytes = decode_base64($encoded);
	my $body = $bytes;
	my %attribute = $line =~ /\tce-([a-z]+)=([^\t]*)/g;
	my $replayed = $id =~ s/^.*://;

	if ($line =~ m{\tContent-Type=application/cloudevents\+json} && $bytes =~ /^(.*?),"data":(.*)\}$/s)
	{
		(my $head, $body) = ($1, $2);
		%attribute = $head =~ /"(\w+)":"([^"]*)"/g;
		$body = unquote($1) if $body =~ /^"(.*)"$/s;
	}
	return { stream => $stream, seq => $seq, time => $time / 1e9 - $boot_time, id => $id, replayed => $replayed, bytes => md5_hex($bytes), body => md5_hex($body),
		position => defined $attribute{sequence} ? 0 + $attribute{sequence} : undef, type => $attribute{aggregatetype}, aggregate => $attribute{subject} };
}

# All messages of a stream. Brokers that have just come back may need a while, and a replica that is read may lag behind.
sub read_stream
{
	my ($chaos, $stream) = @_;
	my ($time, $why, $dump) = (0, '');

	wait_until(90, sub {
		my $is_complete = eval {
			my $leader = $chaos->leader($stream);
			my $last = $leader->info($stream)->{last_seq};

			$dump = $leader->tool('dump', '--times', $stream);
			$why = "it has $last sequences, and " . ($dump =~ tr/\n//) . ' messages';
			($dump =~ tr/\n//) >= $last;
		};
		$why = $@ if $@;
		return $is_complete;
	}) or croak "stream $stream can't be read completely: $why";
	my @messages = map { parse_message($stream, $_) } split(/\n/, $dump);

	$time = $_->{time} = max($time, $_->{time}) foreach @messages;
	return @messages;
}

sub load_messages
{
	my ($evidence, $chaos) = @_;
	my @messages = (@{ $chaos->{lost} // [] }, map { read_stream($chaos, $_) } @{ $chaos->{streams} });

	$evidence->{messages} = [ sort { $a->{time} <=> $b->{time} || $a->{seq} <=> $b->{seq} } @messages ];
	return;
}

sub load_effects
{
	my ($evidence, $chaos) = @_;

	$evidence->{effects} =
	  [ rows($chaos->{node}, 'postgres', 'SELECT n, event_id, stream, extract(epoch FROM stored), body FROM effects ORDER BY n', qw(n id stream stored bytes)) ];
	return;
}

sub load_logs
{
	my ($evidence, $chaos) = @_;
	my @nodes = (@{ $chaos->{nodes} }, $chaos->{standby} // ());
	my $killed = join('|', keys %{ $chaos->{killed} }) || 'nobody';

	$evidence->{dead} = { map { $_ => 1 } map { slurp_file($_->logfile) =~ /WARNING:  event (\S+) can't be published and becomes a dead letter/g } @nodes };
	$evidence->{crashes} = [ map { crash_lines($_, allow => qr/\(PID (?:$killed)\) was terminated by signal 9/) } @nodes ];
	return;
}

1;
