# The example handlers take each event from enqueue() through NATS to one effect, in the order of its aggregate: on
# three replicas with the extension, and on one with the kit. They connect through PgBouncer in transaction mode, as the
# role of queue.sql. An event's total is its number. A trigger on the invoices makes the events of the table "faults"
# fail or wait. An aggregate id that is no number names a mistake of the work, whose invoices are those of order 0.

use strict;
use warnings;

use JSON::PP;
use OutboxDocs;
use OutboxExamples;
use OutboxNode;
use OutboxProxy;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

# These are the places of Debian's packages, which scripts/test installs.
my ($python, $psycopg) = qw(/usr/bin/python3 /usr/lib/python3/dist-packages/psycopg);
plan skip_all => "no $psycopg" if !-e $psycopg;
plan skip_all => 'no Rails (Debian: ruby-railties, ruby-activerecord, ruby-pg)'
  if system(q{ruby -e '%w[railties activerecord pg].each { |name| gem name }' 2>/dev/null}) != 0;

# ------------------------------------------------------------------- programs

my $examples = checkout() . '/examples';
my $dir = PostgreSQL::Test::Utils::tempdir('handlers');

# Each example has its file, and the changes of that file. They wrap the work in the mistakes of a file of
# test/apps/drivers, and let the environment give the deadline and the timeouts.
my %source = (
	python => [ 'handler.py', {
		'import psycopg' => "import careless\nimport psycopg",
		'handle(tx, message.event_id, message.aggregate_id, order)' =>
		  'careless.run(tx, message, lambda id: handle(tx, message.event_id, id, order))',
		'SECONDS = 30' => 'SECONDS = int(os.environ["DEADLINE"])',
		'execute(BEGIN)' => 'execute(BEGIN.replace("25", os.environ["TIMEOUT"]))' } ],
	rails => [ 'app/handlers/invoice_handler.rb', {
		q{handle(message['event_id'], message['aggregate_id'], JSON.parse(message['payload']))} =>
		  q{Careless.run(message) { |id| handle(message['event_id'], id, JSON.parse(message['payload'])) }},
		'30.seconds' => 'Integer(ENV["DEADLINE"])',
		'TIMEOUTS + SEAL' => 'TIMEOUTS.gsub("25", ENV["TIMEOUT"]) + SEAL' } ],
);

# Copies and changes an example, and returns its command line.
sub build
{
	my ($name) = @_;
	my ($file, $changes) = @{ $source{$name} };
	my ($copy, $drivers) = ("$dir/$name", checkout() . '/test/apps/drivers');
	my $text = slurp_file("$examples/$name/$file");

	$text =~ s/\Q$_\E/$changes->{$_}/ or die "$name/$file lacks $_" foreach keys %$changes;
	system_or_bail('cp', '-R', "$examples/$name", $copy);
	unlink("$copy/$file") or die "unlink: $!";
	append_to_file("$copy/$file", $text);
	if ($name eq 'rails')
	{
		system_or_bail('cp', "$drivers/careless.rb", "$copy/app/handlers");
		# On a busy machine, the loading of the models could exceed a short deadline.
		return [ 'env', '-C', $copy, qw(bin/rails runner),
			'Invoice; handler = InvoiceHandler.new; ENV["IN_THREAD"] ? Thread.new { handler.run }.join : handler.run' ];
	}
	system_or_bail('cp', "$drivers/careless.py", $copy);
	return [ $python, "$copy/$file" ];
}

my %command = map { $_ => build($_) } keys %source;

# The mistakes that each example survives, with the error that it records.
my $has_ended = qr/must not commit|outbox_seal|rolled back|has ended/;
my %of_any = (
	swallows => qr/transaction is aborted/,
	(map { $_ => $has_ended } qw(commits_by_sql repeats_commit rolls_back rolls_back_by_sql)),
	(map { $_ => qr/before.+after/ } qw(fails_with_nul fails_with_half_a_character)),
	leaves_thread => qr/a planned failure/,
	panics => qr/a planned panic/);
my %mistakes = (
	python => { %of_any, rolls_back => qr/Rollback/ },
	rails => {
		%of_any,
		commits => qr/must not commit|a planned failure/,
		reconnects => qr/has ended/,
		remembers => qr/the tenant was nil/ });

# The harmless habits of the work, which no seal may refuse.
my %habits = (
	python => ['works_in_thread'],
	rails => ['reads_in_thread']);

# -------------------------------------------------------------------- helpers

# The database under test, the number of the last event, and the order of each event that the present example got.
my ($edition, $placed, %order_of);

sub prepare
{
	($edition, $placed) = (@_, 0);
	use_node(@$edition{qw(node db)});
	sql(slurp_file("$examples/queue.sql"));
	sql(<<'SQL');
SELECT outbox.subscribe_queue('OUTBOX', 'invoicing', max_attempts => 3);
CREATE TABLE faults (event integer, kind text);
CREATE TABLE orders_in_work AS SELECT generate_series(1, 9) AS id, 0 AS invoices;
CREATE FUNCTION apply_faults() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    UPDATE orders_in_work SET invoices = invoices + 1 WHERE id = NEW.order_id;
    WHILE EXISTS (SELECT FROM faults WHERE event = NEW.total AND kind = 'wait') LOOP
        PERFORM pg_sleep(0.05);
    END LOOP;
    IF EXISTS (SELECT FROM faults WHERE event = NEW.total AND kind = 'fail') THEN
        RAISE 'a planned failure';
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER apply_faults AFTER INSERT ON invoices FOR EACH ROW EXECUTE FUNCTION apply_faults();
SQL
	return;
}

sub start_handler
{
	my ($name, @environment) = @_;
	my @command = (qw(setpriv --pdeathsig KILL env DEADLINE=3600 TIMEOUT=3600), @environment, @{ $command{$name} });
	my $output = '';
	local $ENV{DATABASE_URL} = "postgresql:///$edition->{db}";
	delete local @ENV{qw(RAILS_ENV RACK_ENV)};

	return { output => \$output, process => start_example('invoicing', \$output, \$output, @command) };
}

sub output_of
{
	my ($handler) = @_;

	$handler->{process}->pump_nb if $handler->{process}->pumpable;
	return ${ $handler->{output} };
}

# Sends the signal, if any, and returns the handler's wait status when it has ended.
sub end_handler
{
	my ($handler, $signal) = @_;
	my $process = $handler->{process};

	$process->signal($signal) if $signal;
	wait_until(60, sub { $process->pump_nb if $process->pumpable; return !$process->pumpable });
	$process->finish;
	note(${ $handler->{output} });
	return $process->full_result(0);
}

# Only every second event has a trace, so one that stays in a session shows.
sub trace_of { my ($event) = @_; return $event % 2 ? sprintf('00-%032x-b7ad6b7169203331-01', $event) : '' }

# Enqueues an event for each of these orders.
sub place
{
	my @orders = @_;
	my $calls = '';

	foreach my $order (@orders)
	{
		$order_of{ ++$placed } = $order;
		$calls .= "SELECT set_config('outbox.traceparent', '@{[ trace_of($placed) ]}', true);"
		  . qq{SELECT outbox.enqueue('order', '$order', 'placed', '{"total": $placed}');};
	}
	sql("BEGIN; SET LOCAL ROLE shop; $calls COMMIT");
	return;
}

sub place_with_fault
{
	my ($order, $kind) = @_;

	sql("INSERT INTO faults VALUES ($placed + 1, '$kind')");
	place($order);
	return;
}

# Enqueues an event whose work makes this mistake.
sub place_mistake
{
	my ($mistake, $total) = @_;

	sql(qq{SET ROLE shop; SELECT outbox.enqueue('order', '$mistake', 'placed', '{"total": @{[ $total // 0 ]}}')});
	return;
}

sub await
{
	my ($query, $expected, $name) = @_;

	ok(wait_for_query(@$edition{qw(node db)}, $query, expected => $expected), $name) or die 'the next checks need that';
	return;
}

# Waits for the invoices of all events but those of one order.
sub await_invoices_except
{
	my ($order, $name) = @_;

	return await("SELECT count(*) FROM invoices WHERE order_id NOT IN (0, $order)",
		scalar(grep { $_ != $order } values %order_of), $name);
}

sub as_handler { my ($query) = @_; return sql("SET ROLE invoicing; $query") }
sub retry_parked { return as_handler(q{SELECT outbox.retry_parked('OUTBOX', 'invoicing')}) }

sub discard_parked
{
	return as_handler('SELECT outbox.discard_parked(stream, durable, id) FROM outbox.own_parked_messages');
}

my $of_mistakes = 'FROM invoices WHERE order_id = 0';
my $failed = 'FROM outbox.parked_messages WHERE attempts = 3';
my $slow = q{FROM pg_stat_activity WHERE usename = 'invoicing' AND wait_event = 'PgSleep'};

# --------------------------------------------------------------------- checks

# One replica runs, so it has to outlast all mistakes.
sub test_mistakes
{
	my ($errors) = @_;

	place_mistake($_) foreach sort keys %$errors;
	await("SELECT count(*) $failed", scalar(keys %$errors), 'no mistake of the work loses its event, or ends the loop');
	like(sql("SELECT last_error $failed AND aggregate_id = '$_'"), $errors->{$_}, "$_: the failure is recorded")
	  foreach sort keys %$errors;
	is(sql("SELECT count(*) $of_mistakes"), 0, 'none of these attempts leaves a row');
	discard_parked();
	return;
}

sub test_habits
{
	my ($habits) = @_;

	place_mistake($_) foreach @$habits;
	await("SELECT count(*) + (SELECT count(*) $failed) $of_mistakes", scalar(@$habits), "the work ends: @$habits");
	is(sql("SELECT aggregate_id, last_error $failed"), '', '... and none of these habits fails it');
	discard_parked();
	sql("DELETE $of_mistakes");
	return;
}

# The threads that the mistakes have left behind write on the same connection during a later message, which commits.
sub test_late_writes
{
	place_mistake('wakes_threads', -1);
	await("SELECT count(*) $of_mistakes AND total = -1", 1, 'a later event is handled');
	is(sql("SELECT count(*) $of_mistakes"), 1, 'a thread that has outlived its attempt writes nothing');
	sql("DELETE $of_mistakes");
	return;
}

# Without its entry in the inbox, an event is handled again.
sub test_repetition
{
	my ($id, $total) = (sql('SELECT gen_random_uuid()'), -100 - $placed);

	foreach my $times (1, 2)
	{
		sql(qq{DELETE FROM outbox.inbox WHERE event_id = '$id';
			SELECT outbox.put_message('invoicing', 'order', 'works', 'placed', '{"total": $total}', '$id')});
		await("SELECT count(*) + (SELECT count(*) $failed) $of_mistakes", $times, "an event's handling number $times");
	}
	is(sql("SELECT last_error $failed"), '', 'a repetition is no failure');
	sql("SELECT outbox.flush('" . slack(60) . " s')");
	my @issued = $edition->{nats}->dump('OUTBOX', 'outbox.invoice.0.issued');
	is(scalar(grep { $_->{payload} eq qq({"total": $total}) } @issued), 1, '... and publishes no second event');
	sql("DELETE $of_mistakes");
	return;
}

sub test_odd_payloads
{
	place_mistake('works', $_) foreach '1e5000', '[' x 1000 . ']' x 1000;
	await("SELECT count(*) $failed", 1, 'a payload of 1,000 levels fails only its own event');
	is(sql("SELECT total = 1e5000 $of_mistakes"), 't', 'a number that no float holds is handled');
	discard_parked();
	sql("DELETE $of_mistakes");
	return;
}

# Two replicas have a short deadline. In the end their network stands still, so the server does not see them exit.
sub test_deadline
{
	my ($name) = @_;
	my $proxy = OutboxProxy->start(target => $edition->{environment}{PGPORT});
	my @environment = ('PGPORT=' . $proxy->port, 'TIMEOUT=' . slack(1), 'DEADLINE=' . slack(3));
	my @replicas = map { start_handler($name, @environment) } 1 .. 2;

	place_mistake('hangs_in_sql', -1);
	await("SELECT count(*) $of_mistakes", 1, 'a statement that hangs is ended, and its event is retried');
	place_mistake('hangs', -2);
	wait_until(60, sub { grep { output_of($_) =~ /^hanging/m } @replicas });
	$proxy->mode('stall');

	my $new = start_handler($name);
	await("SELECT array_agg(total::integer ORDER BY id) $of_mistakes", '{-1,-2}',
		'the server ends a transaction that hangs, and its event is retried');
	is(scalar(grep { $_ >> 8 } map { end_handler($_) } @replicas), 2, 'a hang and a silent connection end the process');
	like(join('', map { output_of($_) } @replicas), qr/event [\w-]{36} has exceeded/, 'the log names the event');
	$proxy->mode('cut');
	sql("DELETE $of_mistakes");
	return $new;
}

sub test_failing_event
{
	place_with_fault(2, 'fail');
	place((1 .. 9) x 3);
	await("SELECT count(*) $failed", 1, 'an event that always fails is parked');
	like(sql("SELECT last_error $failed"), qr/a planned failure/, '... with its error');
	await_invoices_except(2, 'the other orders go on');
	is(sql('SELECT count(*) FROM invoices WHERE order_id = 2'), 0, 'the later events of its order wait');
	sql('DELETE FROM faults');
	retry_parked();
	await_invoices_except(0, 'they follow when it is retried');
	return;
}

sub test_slow_event
{
	place_with_fault(3, 'wait');
	place((1 .. 9) x 3);
	await("SELECT count(*) $slow", 1, 'one handler is slow in its transaction');
	await_invoices_except(3, 'the events of other orders are committed meanwhile');
	is(sql('SELECT array_agg(id ORDER BY id) FROM (SELECT id FROM orders_in_work FOR UPDATE SKIP LOCKED) free'),
		'{1,2,4,5,6,7,8,9}', "only the slow event's row is locked");
	return;
}

# One replica is still slow. Returns a new replica, and the one that may have connected again by itself.
sub test_interruptions
{
	my ($name, $killed, $stopped, $cut_off) = @_;

	place_with_fault($_, 'wait') foreach 4, 5;
	place((1 .. 9) x 5);
	await("SELECT count(*) $slow", 3, 'all three replicas work at once');
	end_handler($killed, 'KILL');
	ok(end_handler($stopped, 'TERM'), 'SIGTERM ends a replica in the middle of its work');
	sql(q{SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'invoicing'});
	sql('DELETE FROM faults');

	my $new = start_handler($name);
	await_invoices_except(0, 'the events return after kill -9, SIGTERM and a lost connection');
	return ($cut_off, $new);
}

sub test_failing_receive
{
	my @replicas = @_;

	sql(q{SELECT outbox.subscribe_queue('OUTBOX', 'invoicing', role => 'billing')});
	is(scalar(grep { $_ >> 8 } map { end_handler($_) } @replicas), 2, 'an error of receive() ends each with a failure');
	sql(q{SELECT outbox.subscribe_queue('OUTBOX', 'invoicing', role => 'invoicing')});
	return;
}

sub check_effects
{
	my @events = sort { $order_of{$a} <=> $order_of{$b} || $a <=> $b } keys %order_of;

	is(sql('SELECT order_id, total::integer FROM invoices ORDER BY order_id, id'),
		join("\n", map { "$order_of{$_}|$_" } @events), 'each event has one invoice, in the order of its aggregate');

	is(sql("SELECT outbox.flush('" . slack(60) . " s')"), 't', "the handlers' own events are published");
	my @issued = grep { $order_of{ $_->[0] } }
	  map { [ decode_json($_->{payload})->{total}, $_->{headers}{traceparent} // '' ] }
	  $edition->{nats}->dump('OUTBOX', 'outbox.invoice.>');
	is_deeply([ sort { $a->[0] <=> $b->[0] } @issued ], [ map { [ $_, trace_of($_) ] } sort { $a <=> $b } @events ],
		'each is in the stream once, and continues the trace of its cause');
	return;
}

sub check_example
{
	my ($name) = @_;
	my $in_full = $edition->{name} eq 'extension';
	my $first = $in_full ? test_deadline($name) : start_handler($name, 'IN_THREAD=1');

	%order_of = ();
	test_mistakes($mistakes{$name});
	test_habits($habits{$name});
	test_late_writes();
	test_repetition();
	test_odd_payloads();
	my @others = $in_full ? map { start_handler($name) } 1 .. 2 : ();
	test_failing_event();
	if ($in_full)
	{
		test_slow_event();
		test_failing_receive(test_interruptions($name, $first, @others));
	}
	else { end_handler($first, 'KILL') }
	check_effects();
	sql('TRUNCATE invoices');
	return;
}

# Runs the loop of consuming.md with other work, like a program that ignores errors. Returns those errors.
sub run_manual_loop
{
	my ($work) = @_;
	my ($loop) = grep { /outbox\.take\(/ } map { $_->{text} =~ s/shipping/invoicing/gr } blocks('docs/consuming.md');

	$loop =~ s/^INSERT INTO shipments.*/$work/m or die 'the loop lacks its work';
	$loop =~ s/'1min'/'@{[ slack(1) ]}s'/g if $work =~ /pg_sleep/;
	wait_for_query(@$edition{qw(node db)}, 'SELECT count(*) = 1 FROM outbox.queued_message WHERE due_at <= now()');
	return ($edition->{node}->psql($edition->{db}, "SET ROLE invoicing;\n$loop", on_error_stop => 0))[2];
}

sub test_manual_loop
{
	my $write = 'INSERT INTO invoices (order_id, total) VALUES (0, 0);';

	foreach my $case (
		[ 'commits halfway', "$write COMMIT;", qr/must not commit/ ],
		[ 'rolls back', "$write ROLLBACK; BEGIN; $write", qr/"outbox_seal" does not exist/ ],
		[ 'swallows an SQL error', "$write SELECT 1 / 0;", qr/transaction is aborted/ ],
		[ 'hangs in a statement', "$write SELECT pg_sleep(@{[ slack(10) ]});", qr/statement timeout/ ])
	{
		my ($mistake, $work, $error) = @$case;

		place_mistake('works', '[' x 1000 . '1e5000' . ']' x 1000);
		like(run_manual_loop($work), $error, "the manual's loop fails if the work $mistake");
		is(sql("SELECT count(*) $of_mistakes"), 0, '... and leaves no row');
		is(run_manual_loop($write), '', '... and its next attempt succeeds');
		is(sql("DELETE $of_mistakes RETURNING total"), 0, '... with one row');
	}
	return;
}

# The work pauses for longer than the deadline and the timeouts.
sub test_breakpoint_in_rails_test
{
	local $ENV{DATABASE_URL} = "postgresql:///$edition->{db}?prepared_statements=false";

	place_mistake('pauses', -1);
	run_example('invoicing', 'env', '-C', "$dir/rails", qw(RAILS_ENV=test DEADLINE=1 TIMEOUT=1 bin/rails runner),
		'handler = InvoiceHandler.new; sleep 0.1 until handler.handle_next');
	is(sql("DELETE $of_mistakes AND total = -1 RETURNING total::integer"), -1, 'a Rails test has no time limit');
	return;
}

sub check_edition
{
	prepare(@_);
	subtest($_, \&check_example, $_) foreach sort keys %command;
	subtest('consuming.md', \&test_manual_loop);
	test_breakpoint_in_rails_test() if $edition->{name} eq 'extension';
	return;
}

my ($node) = start_shop(pool_size => 3);

in_both_editions(\&check_edition);
check_no_crash($node);
done_testing();
