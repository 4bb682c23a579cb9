# OutboxHandlers.pm
#
# Draws subscriptions whose handlers fail, with their backlogs and what interrupts them, and takes them through
# their steps. t/consume/failing_handlers.pl and t/twin/subscriptions.pl judge the outcome.
# SQL goes to the server that use_node() or prepare_publishing() has chosen last.

package OutboxHandlers;

use strict;
use warnings;

use Digest::MD5 qw(md5_hex);
use Exporter 'import';
use List::Util qw(any shuffle);
use OutboxSql;
use OutboxSubscribe qw(prepare_publishing publish_messages);

our @EXPORT = qw(draw_round is_counted expected observed shown wrong_fates remember event_id publish_up_to subscribe
  prepare_round interruptions restore_handler rewind repair end_round);

my $UNTIL_REPAIRED = 1_000_000;
my %counted = (error => 'P0001', deferred => '23503', commit => '22012', cancel => '57014', inlined => '3F000');
my @temporary = qw(lock conflict late_conflict);

our $SETTINGS = <<'CONF';
jit = off
max_worker_processes = 24
outbox.workers = 0
outbox.retry_base_delay = 10ms
outbox.retry_max_delay = 300ms
CONF

# A message's body says how it fails, and for how many attempts. A held cursor is read when its transaction commits.
our $SCHEMA = <<'SQL';
CREATE ROLE app LOGIN;
SELECT outbox.grant_consumer('app');
GRANT CREATE ON SCHEMA public TO app;
SET ROLE app;
CREATE TABLE effects (n serial, stream text, sequence bigint, attempt integer, message outbox.message);
CREATE TABLE repaired ();
CREATE TABLE locked ();
CREATE TABLE deferred (code text);
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE USING ERRCODE = NEW.code; END $$;
CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON deferred INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refuse();
CREATE FUNCTION handle(m outbox.message) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
	INSERT INTO effects VALUES (DEFAULT, m.stream, m.stream_sequence, m.attempt, m);
	IF m.payload->>'how' = 'scratch' THEN
		CREATE TEMPORARY TABLE scratch () ON COMMIT DROP;
	ELSIF m.attempt <= (m.payload->>'times')::integer AND NOT EXISTS (TABLE repaired) THEN
		CASE m.payload->>'how'
			WHEN 'error' THEN RAISE 'refused';
			WHEN 'inlined' THEN RETURN 'no_schema.no_table';
			WHEN 'deferred' THEN INSERT INTO deferred VALUES ('23503');
			WHEN 'commit' THEN
				EXECUTE format('DECLARE c%s CURSOR WITH HOLD FOR SELECT 1 / floor(random())', m.stream_sequence);
			WHEN 'cancel' THEN PERFORM pg_cancel_backend(pg_backend_pid()), pg_sleep(600);
			WHEN 'exit' THEN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(600);
			WHEN 'lock' THEN SET lock_timeout = '30ms'; LOCK locked;
			WHEN 'conflict' THEN RAISE deadlock_detected;
			WHEN 'late_conflict' THEN INSERT INTO deferred VALUES ('40001');
			WHEN 'slow' THEN PERFORM pg_sleep(0.3);
		END CASE;
	END IF;
	RETURN NULL;
END $$;
SQL

# --------------------------------------------------------------------- drawing

sub pick { my @choices = @_; return $choices[ rand @choices ] }

sub draw_case
{
	my ($stream) = @_;
	my $shape = pick(qw(few many busy));
	my $usual = pick(qw(ok ok ok scratch));
	my @ways = map { pick((sort keys %counted) x 2, @temporary, 'slow', 'exit') } 1 .. pick(1, 2);
	my @messages = map {
		{ sequence => $_, how => $usual, times => 0,
			aggregate => $shape eq 'busy' && rand() < 0.9 ? 0 : int(rand($shape eq 'many' ? 100 : 4)) }
	} 1 .. pick(8, 30, 120);

	foreach my $message (map { $messages[ rand()**2 * @messages ] } 1 .. pick(1, 2, 5))
	{
		$message->{how} = pick(@ways);
		$message->{times} = $counted{ $message->{how} } ? pick(1, 2, 4, ($UNTIL_REPAIRED) x 3) : $UNTIL_REPAIRED;
	}
	return {
		stream => $stream, messages => \@messages, published => 0, history => [], policy => pick(qw(skip park block)),
		ordered => pick(1, 1, 1, 0), max_attempts => pick(1, 2, 3, 5), batch_size => pick(1, 10, 10, 100),
		retention => pick(qw(limits limits workqueue)), wrong_filter => rand() < 0.25, missing => rand() < 0.2 };
}

# Returns the cases, and the names of the interruptions that come early and late.
sub draw_round
{
	my ($seed) = @_;

	srand($seed);
	my $round = {
		cases => [ map { draw_case("s${seed}_$_") } 1 .. 8 ],
		early => [ pick(0, 1) ? pick(qw(restart restart crash terminate nats pause)) : () ],
		late => [ (shuffle(qw(crash nats pause restart terminate unsubscribe)))[ 0 .. 2 ] ] };

	# The twin plays neither of these, because the last release lacks their functions.
	foreach my $case (@{ $round->{cases} })
	{
		$case->{rival} = pick(qw(none none database database_with_filter outside outside_with_filter));
		$case->{"rewind_$_"} = pick('', qw(COMMIT COMMIT ROLLBACK)) foreach qw(failing repaired);
	}
	return $round;
}

# ------------------------------------------------------------------- the model

sub is_counted { my ($how) = @_; return exists $counted{$how} }

# Returns the fate of each message that is published, while the handler is not repaired.
sub expected
{
	my ($case) = @_;
	my $most = $case->{max_attempts};
	my (%behind, @fates);

	foreach my $message (@{ $case->{messages} }[ 0 .. $case->{published} - 1 ])
	{
		my ($how, $times, $aggregate) = @$message{qw(how times aggregate)};
		my $fate = $behind{$aggregate} // (
			  $how eq 'exit' ? 'parked 3 57P02'
			: (any { $_ eq $how } @temporary) ? 'waiting'
			: !$counted{$how} ? 'handled 1'
			: $case->{policy} ne 'block' && $times >= $most ? "parked $most $counted{$how}"
			: $times == $UNTIL_REPAIRED ? 'waiting'
			: 'handled ' . ($times + 1));

		push(@fates, $fate);
		next if !$case->{ordered} || $fate =~ /handled/ || $fate =~ /parked/ && $case->{policy} eq 'skip';
		$behind{$aggregate} = $fate =~ /parked/ && $case->{policy} eq 'park' ? 'parked 0 55000' : 'waiting';
	}
	return @fates;
}

sub observed
{
	my ($case) = @_;

	return split(/\n/, sql(qq{
		SELECT coalesce(string_agg(f.fate, ' and '), 'waiting')
		FROM generate_series(1, $case->{published}) s LEFT JOIN (
			SELECT stream, sequence, 'handled ' || attempt AS fate FROM effects UNION ALL
			SELECT stream, stream_sequence, concat_ws(' ', 'parked', attempts, error_code) FROM outbox.parked_messages
		) f ON f.stream = '$case->{stream}' AND f.sequence = s GROUP BY s ORDER BY s}));
}

sub shown
{
	my ($case, $columns) = @_;

	return sql("SELECT $columns FROM outbox.subscriptions WHERE stream = '$case->{stream}'");
}

# Returns how the case differs from the model, or false.
sub wrong_fates
{
	my ($case) = @_;
	my @expected = expected($case);
	my @observed = observed($case);
	my $waiting = grep { $_ eq 'waiting' } @expected;
	my @wrong = grep { $expected[$_] ne $observed[$_] } 0 .. $#expected;

	return join('; ', map { $_ + 1 . " is $observed[$_], not $expected[$_]" } @wrong) if @wrong;
	return shown($case, 'waiting') != $waiting && "the view does not show $waiting waiting";
}

# ----------------------------------------------------------------------- steps

# Adds a line for psql to the histories of these cases.
sub remember
{
	my ($line, @cases) = @_;

	push @{ $_->{history} }, $line foreach @cases;
	return;
}

sub run { my ($query, @cases) = @_; remember("$query;", @cases); return sql($query) }

sub event_id
{
	my ($case, $sequence) = @_;

	return join('-', unpack('A8 A4 A4 A4 A12', md5_hex("$case->{stream} $sequence")));
}

sub publish_up_to
{
	my ($case, $share) = @_;
	my @messages = @{ $case->{messages} }[ $case->{published} .. $share * @{ $case->{messages} } - 1 ];
	my @sent;

	$case->{published} += @messages;
	foreach my $message (@messages)
	{
		my $subject = "$case->{stream}.$message->{aggregate}";
		my $header = 'ce-id: ' . event_id($case, $message->{sequence});
		my $body = qq({"how": "$message->{how}", "times": $message->{times}});

		remember("\\! nats pub -H '$header' $subject '$body'", $case);
		push @sent, [ $subject, "$header\r\n", $body ];
	}
	return publish_messages(@sent);
}

# Returns the warnings and errors.
sub subscribe
{
	my ($case, $subject) = @_;
	my $stream = $case->{stream};
	my $script = qq{
		SET ROLE app;
		BEGIN;
		CREATE OR REPLACE FUNCTION handle_$stream(m outbox.message) RETURNS regclass RETURN handle(m)::regclass;
		SELECT outbox.alter_subscription(stream, durable, subject => '') FROM outbox.subscriptions
		WHERE stream = '$stream' AND subject IS NOT NULL;
		SELECT outbox.subscribe('$stream', 'd', 'handle_$stream', $subject, ordered => $case->{ordered} = 1,
			max_attempts => $case->{max_attempts}, batch_size => $case->{batch_size});
		SELECT outbox.alter_subscription('$stream', 'd', poison_policy => '$case->{policy}');
		@{[ $case->{missing} ? "ALTER FUNCTION handle_$stream RENAME TO missing_$stream;" : '' ]}
		COMMIT;};

	remember("$script RESET ROLE;" =~ s/\s+/ /gr =~ s/^ //r, $case);
	return error_of($script);
}

# Creates the streams with three quarters of their messages. The first quarter is at least 0.3 seconds older.
sub prepare_round
{
	my ($node, $nats, @cases) = @_;

	prepare_publishing($node, $nats);
	sql("ALTER SYSTEM SET outbox.nats_url = '" . $nats->url . "'; TRUNCATE effects, repaired");
	run(q{BEGIN; LOCK locked; PREPARE TRANSACTION 'lock'}, @cases);
	$node->restart;
	foreach my $case (@cases)
	{
		my $name = $case->{stream};
		my $config = qq({"name": "$name", "subjects": ["$name.>"], "retention": "$case->{retention}"});

		remember("\\! nats request '\$JS.API.STREAM.CREATE.$name' '$config'", $case);
		$nats->api("STREAM.CREATE.$name", $config);
		publish_up_to($case, 0.25);
	}
	sql('SELECT pg_sleep(0.3)');
	publish_up_to($_, 0.75) foreach @cases;
	return;
}

# Returns a function for each name of an interruption. The caller brings the one that unsubscribes and subscribes.
sub interruptions
{
	my ($node, $nats, $subscribe_anew) = @_;

	return (
		restart => sub { $node->restart },
		crash => sub { $node->stop('immediate'); $node->start },
		terminate => sub { sql('SELECT pg_terminate_backend(pid) FROM outbox.subscriptions') },
		nats => sub { $nats->stop; $nats->restart },
		pause => sub {
			sql("SELECT outbox.${_}_subscription(stream, 'd') FROM outbox.subscriptions") for qw(pause resume) },
		unsubscribe => $subscribe_anew);
}

sub restore_handler
{
	my ($case) = @_;

	@$case{qw(missing was_missing)} = (0, 1);
	return run("ALTER FUNCTION missing_$case->{stream} RENAME TO handle_$case->{stream}", $case);
}

# Rebuilds the case's effects in a transaction with this end. Returns the errors.
sub rewind
{
	my ($case, $end) = @_;
	my $script = "SET ROLE app; BEGIN; SELECT outbox.rewind_subscription('$case->{stream}', 'd'); "
	  . "DELETE FROM effects WHERE stream = '$case->{stream}'; $end;";

	remember("$script RESET ROLE;", $case);
	return error_of($script);
}

# From now on no message fails.
sub repair
{
	my @cases = @_;

	run(q{INSERT INTO repaired DEFAULT VALUES; ROLLBACK PREPARED 'lock'}, @cases);
	return run(q{SET ROLE app; SELECT outbox.retry_parked(stream, 'd') FROM outbox.subscriptions; RESET ROLE}, @cases);
}

sub end_round
{
	my ($nats, @cases) = @_;

	sql(q{SELECT outbox.unsubscribe(stream, 'd', forget => true) FROM outbox.subscriptions});
	$nats->tool('delete', $_->{stream}) foreach @cases;
	return;
}

1;
