# The examples do what they say: what a producer commits arrives, what fails leaves
# neither an order nor an event, and consumers count each order once although every
# event is delivered twice. All connect through PgBouncer, with the least privileges,
# in both editions.

use strict;
use warnings;

use IPC::Run;
use List::Util qw(sum0);
use OutboxDocs;
use OutboxExamples;
use OutboxNode;
use OutboxTest;
use PostgreSQL::Test::RecursiveCopy;
use PostgreSQL::Test::Utils;
use Test::More;

my $python = '/usr/bin/python3';    # Debian's, which has Debian's packages
needs_npm();
plan skip_all => 'no psycopg2 (Debian: python3-psycopg2)' if !-x $python || system("$python -c 'import psycopg2' 2>/dev/null") != 0;
my ($node) = start_shop();
my $examples = checkout() . '/examples';
my $c = PostgreSQL::Test::Utils::tempdir('c') . '/c';
my %node = map { $_ => npm_folder("examples/$_") } qw(node sequelize);
PostgreSQL::Test::RecursiveCopy::copypath("$examples/c", $c, filterfn => sub { $_[0] !~ /^(?:producer|consumer)$/ });
my $make = '';
IPC::Run::run([ 'make', '-s', '-C', $c, 'CFLAGS=-Wall -Wextra -Werror -I/usr/include/postgresql' ], '>', \$make, '2>&1') or BAIL_OUT("make: $make");

my %producer = (
	node => sub { return 'node', "$node{node}/producer.js", @_ },
	sequelize => sub { return 'node', "$node{sequelize}/producer.js", @_ },
	psql => sub { return 'psql', '-X', '-v', "id=$_[0]", '-v', "total=$_[1]", '-f', "$examples/psql/producer.sql" },
	python => sub { return $python, "$examples/python/producer.py", @_ },
	c => sub { return "$c/producer", @_ },
);

# ------------------------------------------------------------------ producers

my $orders = keys %producer;

sub check_producers
{
	my ($edition) = @_;
	my $id = 0;

	check_producer($_, ++$id, $producer{$_}, traced => $_ eq 'node') foreach sort keys %producer;
	die 'the consumers would wait in vain for the missing orders'
	  if $edition->{node}->safe_psql($edition->{db}, 'SELECT count(*) FROM orders') != $orders;
	return;
}

in_both_editions(\&check_producers);

# ------------------------------------------------------------------ consumers

# Runs the Node consumer until its durable consumer has nothing left.
sub consume
{
	my ($durable) = @_;
	my ($out, $err) = ('', '');
	my $consumer = start_example('billing', \$out, \$err, 'node', "$node{node}/consumer.js", $durable);

	ok(wait_until(60, sub { $consumer->pump_nb; return sum0($out =~ /(?:counted|before) (\d+)/g) >= $orders }),
		"node: $durable has all") or diag("$out$err");
	$consumer->signal('TERM');
	ok($consumer->finish, 'node: ends when it is told to') or diag($err);
	return $out;
}

sub revenue
{
	my ($edition, $consumer) = @_;

	return $edition->{node}
	  ->safe_psql($edition->{db}, "SELECT orders || ' ' || total::float FROM revenue WHERE consumer = '$consumer'");
}

sub check_consumers
{
	my ($edition) = @_;
	my ($nats, $id) = ($edition->{nats}, $orders);

	is(sum0(consume('node') =~ /counted (\d+)/g), $id, 'node: counts all orders');
	is(revenue($edition, 'node'), "$id 47.5", 'node: the revenue');
	is(sum0(consume('again') =~ /seen before (\d+)/g), $id, 'node: knows them when they come again');
	is(revenue($edition, 'node'), "$id 47.5", 'node: the same revenue');

	my ($ok, $out, $err) = run_example('billing', "$c/consumer", $id);
	ok($ok, 'c: consumes') or diag("$out$err");
	is(scalar(() = $out =~ /^counted/mg), $id, 'c: counts all orders');
	is(revenue($edition, 'c'), "$id 47.5", 'c: the revenue');
	# one event under an id that it had before, as after an acknowledgement that was lost
	# and a duplicate window that has passed
	my ($repeated) = $nats->dump('OUTBOX', 'outbox.order.1.placed');
	$nats->tool('publish', $repeated->{subject}, $repeated->{payload}, '-H', "ce-id=$repeated->{msg_id}");
	run_example('shop', $producer{c}->(++$id, '0.50'));
	($ok, $out, $err) = run_example('billing', "$c/consumer", 2);
	ok($ok && $out =~ /^seen before \Q$repeated->{msg_id}\E\ncounted/m, 'c: knows one that comes again, and goes on')
	  or diag("$out$err");
	is(revenue($edition, 'c'), "$id 48", 'c: the revenue');
	return;
}

in_both_editions(\&check_consumers);

# Builds the C consumer with other work in its handler.
sub build_c_consumer
{
	my ($work) = @_;
	my $source = slurp_file("$examples/c/consumer.c");

	$source =~ s{run\(COUNT, .*}{$work} or die 'the C consumer has no such statement';
	unlink("$c/consumer.c", "$c/consumer") == 2 or die "unlink: $!";
	append_to_file("$c/consumer.c", $source);
	system_or_bail('make', '-s', '-C', $c, 'consumer');
	return;
}

# This NATS has no relay, so its stream and durable are what the test makes of them.
sub check_start_of_c_consumer
{
	my $nats = OutboxNats->start(name => 'empty');
	my @consumer = ('env', 'NATS_URL=' . $nats->url, "$c/consumer");
	my $trace = '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01';
	my ($out, $err) = ('', '');

	my $waiting = start_example('billing', \$out, \$err, @consumer, 0);
	wait_until(60, sub { $waiting->pump_nb; return $err ne '' });
	like($err, qr/will retry: .*stream/, 'c: says that the stream is missing');
	$nats->tool('create', 'OUTBOX', 'outbox.>');
	ok($waiting->finish, 'c: ... and waits for it');
	unlike($err, qr/delete the durable/, 'c: does not warn of its own subject');

	$nats->api('CONSUMER.DELETE.OUTBOX.c', '');
	$nats->api('CONSUMER.DURABLE.CREATE.OUTBOX.c', '{"stream_name": "OUTBOX", "config": '
		  . '{"durable_name": "c", "filter_subject": "outbox.order.1.>", "ack_policy": "explicit"}}');
	$nats->tool('publish', 'outbox.order.1.placed', '{}', '-H', 'ce-id=0190f5fe-7d4e-7cc1-a5cf-6f0e5f1d2c3b',
		'-H', "traceparent=$trace");
	(undef, $out, $err) = run_example('billing', @consumer, 1);
	like($err, qr/outbox\.order\.1\.>.*outbox\.order\.>.*delete the durable/, 'c: warns of another subject');
	like($out, qr/^counted/m, 'c: ... and goes on');
	like($out, qr/^$trace$/m, 'c: the handler can read the trace context');
	$nats->stop;
	return;
}

build_c_consumer('{ const char *trace; check(natsMsgHeader_Get(message, "traceparent", &trace)); puts(trace); }');
check_start_of_c_consumer();

# The COMMIT of a failed transaction rolls back without an error, so something before it must fail.
build_c_consumer('PQclear(PQexec(db, "SELECT 1 / 0"));');

sub check_ignored_error
{
	my ($edition) = @_;
	my ($recipe) = grep { $_->{text} =~ /inbox_accept\(/ } blocks('docs/reference/inbox.md');
	my $failing = $recipe->{text} =~ s{^-- true.*}{SELECT 1 / 0;}mr;

	run_example('shop', $producer{c}->($orders + 2, '0.50'));
	my (undef, undef, $err) = run_example('billing', "$c/consumer", 1);
	like($err, qr/transaction is aborted/, 'c: does not acknowledge after an SQL error that its handler ignores');

	(undef, undef, $err) = $edition->{node}->psql($edition->{db}, $failing, on_error_stop => 0);
	like($err, qr/transaction is aborted/, 'nor does the transaction of the guide end quietly');
	return;
}

in_both_editions(\&check_ignored_error);

check_no_crash($node);
done_testing();
