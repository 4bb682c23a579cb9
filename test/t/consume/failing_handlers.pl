# Wherever a message fails, it is counted once and by its cause, its policy applies, and other aggregates go on.
# What succeeds alone is never parked.
#
# Each round draws several subscriptions with their backlogs, and what interrupts them. expected() is the model.
# HANDLER_SEED is the first round's seed, and HANDLER_ROUNDS their number.

use strict;
use warnings;

use Digest::MD5 qw(md5_hex);
use List::Util qw(any shuffle sum0);
use OutboxSql;
use OutboxSubscribe qw(prepare_publishing publish_messages);
use OutboxTest;
use Test::More;

my $UNTIL_REPAIRED = 1_000_000;
my %counted = (error => 'P0001', deferred => '23503', commit => '22012', cancel => '57014', inlined => '3F000');
my @temporary = qw(lock conflict late_conflict);
my @servers = map { OutboxNats->start(program => $_) } undef, $ENV{NEWER_NATS_SERVER} || ();
my $node = new_cluster('main', extra => <<'CONF');
jit = off
max_worker_processes = 24
outbox.workers = 0
outbox.retry_base_delay = 10ms
outbox.retry_max_delay = 300ms
CONF
use_node($node);

# A message's body says how it fails, and for how many attempts. A held cursor is read when its transaction commits.
sql(<<'SQL');
CREATE ROLE app LOGIN;
SELECT outbox.grant_consumer('app');
GRANT CREATE ON SCHEMA public TO app;
SET ROLE app;
CREATE TABLE effects (n serial, stream text, sequence bigint, attempt integer);
CREATE TABLE repaired ();
CREATE TABLE locked ();
CREATE TABLE deferred (code text);
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE USING ERRCODE = NEW.code; END $$;
CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON deferred INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refuse();
CREATE FUNCTION handle(m outbox.message) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
	INSERT INTO effects VALUES (DEFAULT, m.stream, m.stream_sequence, m.attempt);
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
		stream => $stream, messages => \@messages, published => 0, policy => pick(qw(skip park block)),
		ordered => pick(1, 1, 1, 0), max_attempts => pick(1, 2, 3, 5), batch_size => pick(1, 10, 10, 100),
		retention => pick(qw(limits limits workqueue)), wrong_filter => rand() < 0.25, missing => rand() < 0.2 };
}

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

sub event_id
{
	my ($case, $sequence) = @_;

	return join('-', unpack('A8 A4 A4 A4 A12', md5_hex("$case->{stream} $sequence")));
}

sub publish_up_to
{
	my ($case, $share) = @_;
	my @messages = @{ $case->{messages} }[ $case->{published} .. $share * @{ $case->{messages} } - 1 ];

	$case->{published} += @messages;
	return publish_messages(map {
		[ "$case->{stream}.$_->{aggregate}", 'ce-id: ' . event_id($case, $_->{sequence}) . "\r\n",
			qq({"how": "$_->{how}", "times": $_->{times}}) ] } @messages);
}

# Returns the warnings and errors.
sub subscribe
{
	my ($case, $subject) = @_;
	my $stream = $case->{stream};

	return error_of(qq{
		SET ROLE app;
		BEGIN;
		CREATE OR REPLACE FUNCTION handle_$stream(m outbox.message) RETURNS regclass RETURN handle(m)::regclass;
		SELECT outbox.subscribe('$stream', 'd', 'handle_$stream', $subject, ordered => $case->{ordered} = 1,
			max_attempts => $case->{max_attempts}, batch_size => $case->{batch_size});
		SELECT outbox.alter_subscription('$stream', 'd', poison_policy => '$case->{policy}');
		@{[ $case->{missing} ? "ALTER FUNCTION handle_$stream RENAME TO missing_$stream;" : '' ]}
		COMMIT});
}

# Waits until the function finds nothing wrong with any case. A case that has failed is left out from then on.
sub all_come_to
{
	my ($cases, $name, $wrong) = @_;
	my @left = grep { !$_->{has_failed} } @$cases;

	ok(wait_until(30, sub { !(@left = grep { $_->{wrong} = $wrong->($_) } @left) }), $name);
	foreach my $case (@left)
	{
		$case->{has_failed} = 1;
		diag(join(', ', map { "$_ $case->{$_}" } grep { $_ ne 'messages' } sort keys %$case));
		diag('sequence:aggregate:how:times ',
			join(' ', map { join(':', @$_{qw(sequence aggregate how times)}) } @{ $case->{messages} }));
		diag(shown($case, 'subscriptions'));
	}
	return;
}

sub differences
{
	my ($case) = @_;
	my @expected = expected($case);
	my @observed = observed($case);
	my $waiting = grep { $_ eq 'waiting' } @expected;
	my @wrong = grep { $expected[$_] ne $observed[$_] } 0 .. $#expected;

	return join('; ', map { $_ + 1 . " is $observed[$_], not $expected[$_]" } @wrong) if @wrong;
	return shown($case, 'waiting') != $waiting && "the view does not show $waiting waiting";
}

sub wrong_failures
{
	my ($case) = @_;
	my @fates = expected($case);
	my $failures = sum0(map { /(handled|parked) (\d+)/ ? $2 - ($1 eq 'handled') : 0 } @fates);

	return 0 if $case->{was_missing} || any { $_ eq 'waiting' } @fates;
	return shown($case, 'failures') != $failures && "the view does not show $failures failures";
}

# The first quarter of the messages was older than 0.3 seconds before the subscription began.
sub wrong_lag
{
	my ($case) = @_;
	my @fates = expected($case);
	my ($oldest) = grep { $fates[ $_ - 1 ] eq 'waiting' } 1 .. @{ $case->{messages} } / 4 or return 0;
	my $since = "(SELECT since FROM outbox.handled_by('" . event_id($case, $oldest) . "'))";

	return shown($case, "lag BETWEEN now() - coalesce($since, now()) + '0.2 s' AND now() - to_timestamp($^T - 1)") ne 't'
	  && "the lag is not the age of $oldest";
}

# Only under skip may a message be overtaken, and only if it was parked.
sub wrong_end
{
	my ($case) = @_;
	my @fates = expected($case);
	my @handled = split(/\n/, sql("SELECT sequence FROM effects WHERE stream = '$case->{stream}' ORDER BY n"));
	my @blamed = grep { $_->{how} ne 'exit' && !$counted{ $_->{how} } } @{ $case->{messages} }[
	  split(/\n/, sql("SELECT sequence - 1 FROM effects WHERE stream = '$case->{stream}' AND attempt > 1")) ];
	my %last;

	return "an attempt was counted against $blamed[0]{sequence}" if @blamed;
	return "handled are @handled" if "@{[ sort { $a <=> $b } @handled ]}" ne "@{[ 1 .. @fates ]}";
	foreach my $sequence (grep { $case->{policy} ne 'skip' || $fates[ $_ - 1 ] !~ /parked/ } @handled)
	{
		my $aggregate = $case->{messages}[ $sequence - 1 ]{aggregate};

		return "$sequence was overtaken" if $case->{ordered} && $sequence < ($last{$aggregate} // 0);
		$last{$aggregate} = $sequence;
	}
	return shown($case, 'waiting, lag, missed, last_error') ne '0|00:00:00|0|' && 'the view is not clean';
}

sub subscribe_anew
{
	my ($case) = @_;
	my $refusal = error_of("SET ROLE app; SELECT outbox.unsubscribe('$case->{stream}', 'd')");

	return unlike(subscribe($case, 'NULL'), qr/ERROR/, "$case->{stream} subscribes again") if $refusal !~ /ERROR/;
	return ok((any { /parked/ } observed($case)), "$case->{stream}: only parked messages prevent unsubscribe()");
}

sub begin_cases
{
	my ($nats, @cases) = @_;
	my @filtered = grep { $_->{wrong_filter} } @cases;

	prepare_publishing($node, $nats);
	sql("ALTER SYSTEM SET outbox.nats_url = '" . $nats->url . "'; TRUNCATE effects, repaired");
	sql(q{BEGIN; LOCK locked; PREPARE TRANSACTION 'lock'});
	$node->restart;
	foreach my $case (@cases)
	{
		$nats->api("STREAM.CREATE.$case->{stream}",
			qq({"name": "$case->{stream}", "subjects": ["$case->{stream}.>"], "retention": "$case->{retention}"}));
		publish_up_to($case, 0.25);
	}
	sql('SELECT pg_sleep(0.3)');
	publish_up_to($_, 0.75) foreach @cases;
	subscribe({ %$_, missing => 0 }, q{'other.>'}) foreach @filtered;
	all_come_to(\@filtered, 'a filter outside the stream is reported',
		sub { shown($_[0], 'state, last_error') !~ /^not connected.*filter/ });
	foreach my $case (@cases)
	{
		my $said = subscribe($case, 'NULL');

		is_deeply([ map { !!($said =~ $_) } qr/ERROR/, qr/WARNING.*other\.>/, qr/WARNING.*$case->{policy}/ ],
			[ !1, $case->{wrong_filter}, !$case->{ordered} && $case->{policy} ne 'skip' ],
			"$case->{stream}: warnings name a filter that goes, and a policy without order") or diag($said);
	}
	return;
}

sub play
{
	my ($seed) = @_;
	my $nats = $servers[ $seed % @servers ];
	my @cases;
	my %interrupt = (
		restart => sub { $node->restart },
		crash => sub { $node->stop('immediate'); $node->start },
		terminate => sub { sql('SELECT pg_terminate_backend(pid) FROM outbox.subscriptions') },
		nats => sub { $nats->stop; $nats->restart },
		pause => sub {
			sql("SELECT outbox.${_}_subscription(stream, 'd') FROM outbox.subscriptions") for qw(pause resume) },
		unsubscribe => sub { subscribe_anew($_) foreach @cases });

	srand($seed);
	@cases = map { draw_case("s${seed}_$_") } 1 .. 8;
	my @early = pick(0, 1) ? pick(qw(restart restart crash terminate nats pause)) : ();
	my @late = (shuffle(sort keys %interrupt))[ 0 .. 2 ];
	my @missing = grep { $_->{missing} } @cases;

	note("HANDLER_SEED=$seed: interrupted early by (@early), and later by (@late)");
	begin_cases($nats, @cases);
	foreach my $step (sub { }, @interrupt{@early})
	{
		$step->();
		all_come_to(\@missing, "seed $seed: a missing handler is tried again",
			sub { (shown($_[0], 'failures') || 0) < 9 });
	}
	foreach my $case (@missing)
	{
		sql("ALTER FUNCTION missing_$case->{stream} RENAME TO handle_$case->{stream}");
		@$case{qw(missing was_missing)} = (0, 1);
	}
	all_come_to(\@cases, "seed $seed: each message meets its fate after (@early)", \&differences);
	all_come_to(\@cases, "seed $seed: the figures are right", sub { wrong_lag(@_) || !@early && wrong_failures(@_) });
	publish_up_to($_, 1) foreach @cases;
	$_->() foreach @interrupt{@late};
	all_come_to(\@cases, "seed $seed: so do later messages, after (@late)", \&differences);
	sql(q{INSERT INTO repaired DEFAULT VALUES; ROLLBACK PREPARED 'lock'});
	sql(q{SET ROLE app; SELECT outbox.retry_parked(stream, 'd') FROM outbox.subscriptions});
	all_come_to(\@cases, "seed $seed: after the repair, each is handled once and in order", \&wrong_end);
	sql(q{SELECT outbox.unsubscribe(stream, 'd', forget => true) FROM outbox.subscriptions});
	$nats->tool('delete', $_->{stream}) foreach @cases;
	return;
}

play(($ENV{HANDLER_SEED} // 2) + $_) foreach 0 .. ($ENV{HANDLER_ROUNDS} // 2) - 1;
check_no_crash($node);
done_testing();
