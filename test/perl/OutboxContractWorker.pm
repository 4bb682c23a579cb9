# OutboxContractWorker.pm
#
# One running copy of a library's program (see t/libraries/README.md), with a queue of its own.
# A message is named "CASE/NUMBER". The messages of a case share an aggregate.
#
#   my $worker = OutboxContractWorker->new(%setup);
#   $worker->put('first/1', [ step(write => 'a'), step(fail => 'no') ], [ step(write => 'a') ]);
#   $worker->start;

package OutboxContractWorker;

use strict;
use warnings;

use Digest::MD5 qw(md5_hex);
use JSON::PP;
use OutboxExamples qw(pooler_password);
use OutboxTest;
use POSIX qw(WNOHANG);
use PostgreSQL::Test::Utils ();

my $json = JSON::PP->new->utf8->canonical;
my $owner = $$;
my @workers;

# It takes node, database, port, client, label, queue and command, and optionally user, max_attempts and options.
# The options are further keys of the program's argument.
sub new
{
	my ($class, %setup) = @_;
	my $self = bless { user => 'app', max_attempts => 20, options => {}, lines => [], read => 0, %setup }, $class;

	$self->{gates} = PostgreSQL::Test::Utils::tempdir('gates');
	$self->{output} = "$PostgreSQL::Test::Utils::log_path/$self->{queue}.out";
	$self->sql("SELECT outbox.subscribe_queue('OUTBOX', '$_', role => 'app', max_attempts => $self->{max_attempts})")
	  foreach $self->{queue}, $self->{options}{secondQueue} // ();
	push @workers, $self;
	return $self;
}

sub label { my ($self) = @_; return $self->{label} }
sub client { my ($self) = @_; return $self->{client} }
sub queue { my ($self) = @_; return $self->{queue} }

sub sql { my ($self, $query) = @_; return $self->{node}->safe_psql($self->{database}, $query) }

sub session { my ($self) = @_; return $self->{node}->background_psql($self->{database}) }

# ------------------------------------------------------------------ the process

sub start
{
	my ($self) = @_;
	my $argument = $json->encode({
		host => '127.0.0.1', port => 0 + $self->{port}, password => pooler_password(), pooler => JSON::PP::false,
		poolSize => 5, concurrency => 4, (map { $_ => $self->{$_} } qw(client database user queue gates)),
		%{ $self->{options} } });

	PostgreSQL::Test::Utils::append_to_file($self->{output}, '');
	$self->{pid} = fork() // die "could not fork: $!";
	return $self if $self->{pid};
	open(STDIN, '<', '/dev/null') && open(STDOUT, '>>', $self->{output}) && open(STDERR, '>&', \*STDOUT)
	  && exec(qw(setpriv --pdeathsig KILL), @{ $self->{command} }, $argument);
	return POSIX::_exit(127);
}

sub is_running
{
	my ($self) = @_;

	@$self{qw(pid status)} = (undef, $?) if $self->{pid} && waitpid($self->{pid}, WNOHANG);
	return defined $self->{pid};
}

# The wait status of a program that has ended.
sub status { my ($self) = @_; return $self->{status} }

sub signal
{
	my ($self, $signal) = @_;

	kill($signal, $self->{pid}) if $self->is_running;
	return;
}

# Returns the lines of its output that have this key. A driver may print other lines, such as the server's warnings.
sub lines
{
	my ($self, $key) = @_;

	if (-s $self->{output} > $self->{read})
	{
		my ($new) = PostgreSQL::Test::Utils::slurp_file($self->{output}, $self->{read}) =~ /\A(.*\n|)/s;

		$self->{read} += length($new);
		# JSON::PP refuses half a character.
		$new =~ s/\\ud[89a-f][0-9a-f]{2}/?/gi;
		push @{ $self->{lines} }, map { $json->decode($_) } grep { /^\{".*\}$/ } split(/\n/, $new);
	}
	return grep { exists $_->{$key} } @{ $self->{lines} };
}

sub has_noted
{
	my ($self, $name, $text) = @_;

	return scalar grep { $_->{note} eq $text && $_->{event} eq $self->id_of($name) } $self->lines('note');
}

sub log_of
{
	my ($self, $name) = @_;

	return grep { ($_->{eventId} // '') eq $self->id_of($name) } $self->lines('log');
}

sub open_gate
{
	my ($self, $gate) = @_;

	PostgreSQL::Test::Utils::append_to_file("$self->{gates}/$gate", '');
	return;
}

# ----------------------------------------------------------------- the messages

sub id_of
{
	my ($self, $name) = @_;

	return join('-', unpack('A8 A4 A4 A4 A12', md5_hex("$self->{queue} $name")));
}

sub aggregate_of { my ($self, $name) = @_; return "$self->{queue} " . ($name =~ s{/\d+$}{}r) }

# The statement that stores a message with this text of a payload. The options are type, aggregate_type, headers and
# queue.
sub put_statement
{
	my ($self, $name, $payload, %opt) = @_;

	return sprintf(q{SELECT outbox.put_message('%s', '%s', '%s', '%s', $json$%s$json$, '%s', '%s');},
		$opt{queue} // $self->{queue}, $opt{aggregate_type} // 'order', $self->aggregate_of($name), $opt{type} // 'run',
		$payload, $self->id_of($name), $json->encode($opt{headers} // {}));
}

# The text of a payload with a list of steps for each attempt.
sub payload { my (undef, @attempts) = @_; return $json->encode({ attempts => \@attempts }) }

sub put
{
	my ($self, $name, @attempts) = @_;

	return $self->put_all([ $name, @attempts ]);
}

sub put_into_second_queue
{
	my ($self, $name, @attempts) = @_;

	return $self->sql($self->put_statement($name, $self->payload(@attempts), queue => $self->{options}{secondQueue}));
}

# Stores several messages at once. Each is a list of the arguments of put().
sub put_all
{
	my ($self, @messages) = @_;
	my @statements = map { $self->put_statement($_->[0], $self->payload(@$_[ 1 .. $#$_ ])) } @messages;

	return $self->sql("BEGIN; @statements COMMIT");
}

# The condition that selects these messages from outbox.queued_message.
sub among
{
	my ($self, @names) = @_;

	return 'event_id IN (' . join(', ', map { "'" . $self->id_of($_) . "'" } @names) . ')';
}

# Whether all these messages are in the queue, and meet the condition.
sub are
{
	my ($self, $condition, @names) = @_;

	return $self->sql("SELECT count(*) FROM outbox.queued_message WHERE ($condition) AND " . $self->among(@names))
	  == @names;
}

sub have_left
{
	my ($self, @names) = @_;

	return $self->sql('SELECT count(*) FROM outbox.queued_message WHERE ' . $self->among(@names)) == 0;
}

# Removes messages that would fail for ever.
sub discard
{
	my ($self, @names) = @_;

	return $self->sql('DELETE FROM outbox.queued_message WHERE ' . $self->among(@names));
}

# Describes what the messages of a case have left, in the order of writing: "1:ab 2:ab, 2 events" is right for two.
# Each group of letters is what one attempt has written in one transaction.
sub effects_of
{
	my ($self, $case) = @_;
	my $aggregate = $self->aggregate_of($case);
	my %number_of = map { $self->id_of("$case/$_") => $_ } 1 .. 9;
	my $rows = $self->sql(<<"SQL");
SELECT coalesce(string_agg(e.written, ' ' ORDER BY e.first), 'nothing') || ', '
	|| (SELECT count(*) FROM outbox.events WHERE aggregate_id = '$aggregate' AND event_type = 'issued') || ' events'
FROM (SELECT event || ':' || string_agg(name, '' ORDER BY n) AS written, min(n) AS first FROM effects
	WHERE aggregate = '$aggregate' GROUP BY event, attempt, transaction) e
SQL

	return $rows =~ s/([0-9a-f-]{36})/$number_of{$1}/gr;
}

# The attempts that have left effects of these messages.
sub attempts_of
{
	my ($self, @names) = @_;

	return $self->sql(q{SELECT string_agg(DISTINCT attempt::text, ' ') FROM (SELECT attempt, event FROM effects)
		e (attempt, event_id) WHERE } . $self->among(@names));
}

# What helps to understand a failed check.
sub describe
{
	my ($self) = @_;
	my @output = map { substr($_, 0, 400) } grep { !/^\{"(?:span|driver_span|metric)"/ }
	  split(/\n/, PostgreSQL::Test::Utils::slurp_file($self->{output}));
	my $messages = $self->sql(qq{
		SELECT (message).aggregate_id, attempts, leased, parked, due_at - now(), left(last_error, 100)
		FROM outbox.queued_message WHERE queue = (SELECT id FROM outbox.queue WHERE name = '$self->{queue}')
		ORDER BY id LIMIT 12});

	splice(@output, 0, -8) if @output > 8;
	return join("\n", $self->is_running ? () : "The program has ended with the status $self->{status}.",
		'Its queue, with attempts, leased, parked, due and error:', $messages, 'Its last lines:', @output);
}

END
{
	local $? = $?;
	$_->signal('KILL') foreach $$ == $owner ? @workers : ();
}

1;
