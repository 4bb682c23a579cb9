# A sidecar is light on its source, and one in trouble does not trouble it. The source's log shows each call.

use strict;
use warnings;

use JSON::PP;
use OutboxBridge;
use OutboxLife qw(alter_system);
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(time);

my $node = new_cluster('main', nats => OutboxNats->start,
	extra => "listen_addresses = '127.0.0.1'\nmax_prepared_transactions = 1\n");
add_source($node);

# PostgreSQL shows this setting only on a TCP connection.
my $request = q{jsonb_build_object('protocol', 2, 'rows', 1, 'bytes', 1, 'keep', 1, 'position', 0,
	'sidecar', gen_random_uuid(), 'claim', 2, 'name', 'test', 'version', (SELECT kit FROM outbox.source_version))};
my $timeout = $node->safe_psql(
	'shop', "BEGIN; SELECT FROM outbox.source_read($request); SHOW tcp_user_timeout; ROLLBACK",
	connstr => 'host=127.0.0.1 dbname=shop user=sidecar port=' . $node->port);
cmp_ok($timeout, '>', 0, 'the source ends a read whose page nobody receives');

# ------------------------------------------------------------------ what a probe notices

# The test is the sidecar here. It reads until nothing is new, and returns the last answer's stamp.
my %asked = (protocol => 2, rows => 10, bytes => 1000, keep => 60, position => 0, queues => 0, claim => 2,
	sidecar => '00000000-0000-0000-0000-000000000001', name => 'test', sweep => {}, version => kit_version());

sub catch_up
{
	my $stamp;

	$asked{more} = JSON::PP::true;
	foreach (1 .. 20)
	{
		my $read = sprintf(q{SELECT answer FROM outbox.source_read('%s')}, encode_json(\%asked));
		my ($first, @events) = split(/\n/, source_sql($node, 'sidecar', $read));

		return $stamp if !defined $first;
		my $answer = decode_json($first);

		$asked{$_} = $answer->{$_} // $asked{$_} foreach qw(receipt sweep more);
		$asked{queues} = $answer->{queues}{version} // 0;
		$asked{given} = '{' . $events[-1] =~ s/,"".*//r . '}' if @events;
		$stamp = $answer->{stamp};
	}
	die 'the source always has more';
}

sub probe { return source_sql($node, 'sidecar', qq{SELECT count(*) FROM outbox.source_read('{"stamp": $_[0]}')}) }

my $enqueue = q{SELECT outbox.enqueue('order', gen_random_uuid()::text, 'probed', '{}')};

source_sql($node, 'owner', qq{CREATE TABLE items (id integer PRIMARY KEY); SELECT outbox.capture('items');
	BEGIN; $enqueue; PREPARE TRANSACTION 'late'});
foreach my $case (
	[ 'an event', $enqueue ],
	[ 'a captured row', 'INSERT INTO items VALUES (1)' ],
	[ 'a transaction that commits after later ones', q{COMMIT PREPARED 'late'} ],
	[ 'a new queue', q{SELECT outbox.subscribe_queue('OUTBOX', 'billing')} ],
	[ 'a removed queue', q{SELECT outbox.unsubscribe('OUTBOX', 'billing', forget => true)} ],
	[ 'a receipt that a restore has rewritten', 'UPDATE outbox.source_receipt SET id = id' ],
	[ 'a takeover', 'SELECT FROM outbox.source_read(' . $request =~ s/'claim', 2/'claim', 3/r . ')' ])
{
	my ($change, $statement) = @$case;
	my $stamp = catch_up();

	source_sql($node, 'owner', "BEGIN; $enqueue; ROLLBACK");
	my $before = probe($stamp);

	source_sql($node, 'owner', $statement);
	is("$before " . probe($stamp), '0 1', "a probe finds nothing, and then $change");
}
end_lease($node);

# ------------------------------------------------------------------ the sidecar's calls

my $offset;

# Returns a letter for each call since the offset: p is a probe, and r a read. A read is o if it has outcomes, and c if
# it has a configuration.
sub calls
{
	my @calls = slurp_file($node->logfile, $offset) =~ /(statement: .*source_read.*"stamp"|\$1 = '\{.*"protocol".*)/g;

	return join('', map { /^statement/ ? 'p' : /"configuration"/ ? 'c' : /"outcomes"/ ? 'o' : 'r' } @calls);
}

sub next_calls_match
{
	my ($pattern) = @_;

	$offset = -s $node->logfile;
	return wait_until(60, sub { calls() =~ $pattern });
}

$node->safe_psql('postgres', q{ALTER ROLE sidecar SET log_statement = 'all'});
bridge_to($node, 'postgres', $node);
ok(wait_published($node, 'postgres', 3), 'the bridge works');

# Returns how often the sidecar asks for events beside a steady writer, and how many seconds that took.
sub reads_beside_writer
{
	my $began = time();

	$offset = -s $node->logfile;
	source_sql($node, 'app', q{DO $$ BEGIN FOR i IN 1 .. 300 LOOP
		PERFORM outbox.enqueue('order', '1', 'steady', '{}'); COMMIT; PERFORM pg_sleep(0.003); END LOOP; END $$});
	my $cheap = () = slurp_file($node->logfile, $offset) =~ /execute .*source_next/g;
	return ($cheap + calls() =~ tr/p//c, time() - $began);
}

# A slow machine only lowers the counts.
alter_system($node, q{outbox.bridge_read_interval = '500 ms'});
my ($reads, $seconds) = reads_beside_writer();
cmp_ok($reads, '<=', 6 + $seconds * 5, 'reads keep to outbox.bridge_read_interval');
alter_system($node, 'outbox.bridge_read_interval = DEFAULT');
($reads, $seconds) = reads_beside_writer();
cmp_ok($reads, '<=', 10 + $seconds * 30, 'steady events share reads, of which a second has about 25');
ok(wait_published($node, 'postgres', 603) && wait_finished($node), 'and all of them are published');
like(calls(), qr/o/, 'reads report the outcomes');
unlike(calls(), qr/op/, 'and no probe holds those back, because outbox.flush() may wait for them');

ok(next_calls_match(qr/p{5}/), 'an idle sidecar only probes');
# A read that gets an answer is followed by another one, so this one got none.
ok(next_calls_match(qr/prp/), 'and now and then reads, although it has nothing to tell');

foreach my $command (qw(pause resume pause resume))
{
	next_calls_match(qr/[^p]p+$/);
	$node->safe_psql('postgres', "SELECT outbox.$command()");
	$offset = -s $node->logfile;
	wait_bridge($node, 'postgres', 'saved');
	unlike(calls(), qr/pp.*c/, "$command() does not wait for the next full read");
}

source_sql($node, 'owner', q{CREATE OR REPLACE FUNCTION outbox.source_probe(stamp integer) RETURNS jsonb
	LANGUAGE sql RETURN '{}'::jsonb});
next_calls_match(qr/(?:p.*){6}/);
unlike(calls(), qr/p.*pp/, 'a read follows each probe that finds something');
unlike(slurp_file($node->logfile), qr/ERROR:|cannot read its source/, 'no call has failed');

# ------------------------------------------------------------------ trouble

$offset = -s $node->logfile;
source_sql($node, 'owner', 'UPDATE outbox.source_version SET protocol = 0');
ok(wait_until(60, sub { (() = slurp_file($node->logfile, $offset) =~ /ERROR: .*different protocols/g) >= 8 }), 'a damaged kit refuses each attempt');
unlike(slurp_file($node->logfile, $offset), qr/connection to client lost|reset by peer|Broken pipe/, 'and the sidecar hangs up in good order');
run_kit($node);
ok(wait_bridge($node, 'postgres', q{state = 'active'}), 'running the kit again mends it, as the error advises');

check_no_crash($node);
done_testing();
