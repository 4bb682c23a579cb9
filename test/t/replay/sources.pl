# outbox-replay gives the same messages from every source, also for extreme payloads.
# Its arguments, exit codes and words are looked at as well.

use strict;
use warnings;

use OutboxArchive;
use OutboxClickhouse;
use OutboxDocs;
use OutboxLife;
use OutboxReplay;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

my $db = 'postgres';
my $directory = archive_directory();
my $nats = OutboxNats->start;
my $clickhouse = OutboxClickhouse->start;
# before the relay makes one
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 900000);
my $node = new_cluster('main', nats => $nats, initdb => ['--encoding=UTF8'], extra => <<"CONF");
outbox.retention = -1
outbox.poison_policy = skip
outbox.dead_letter_retention = 0
outbox.archive_directory = '$directory'
outbox.archive_url = '@{[$clickhouse->url]}'
log_statement = none
CONF
ok(wait_relay($node, $db), 'a relay');

# ---------------------------------------------------------------- events

enqueue_all_kinds($node, $db);
$node->safe_psql($db, q{SELECT outbox.enqueue_text('t', 'dead', 'refused', repeat('x', 950000))});
ok(wait_all_published($node, $db), 'published, but for one that is refused');
my @original = $nats->dump('OUTBOX');
is($node->safe_psql($db, 'SELECT count(*) FROM outbox.dead_letters'), 1, 'which is a dead letter');
my $conninfo = $node->connstr($db);
my $url = $nats->url;
my $count = @original;

# Runs the command: (exit code, stdout, stderr).
sub command
{
	my (@arguments) = @_;
	my ($out, $err) = ('', '');

	IPC::Run::run([ 'outbox-replay', @arguments ], '<', \'', '>', \$out, '2>', \$err);
	return ($? >> 8, $out, $err);
}

# Sends everything from a source by the command, into a stream of its own, and compares.
sub check_command
{
	my ($name, $stream, @arguments) = @_;
	my ($code, $out, $err) = command(@arguments, '--to-nats', $url, '--stream', uc $stream, '--subject-prefix', $stream, '--create-stream');

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	is($code, 0, "$name: the command succeeds") or diag($err);
	my ($id) = $out =~ /^batch ([-0-9a-f]{36}): $count events, up to position \d+, in [\d.]+ s$/ or return fail("$name: says what it did: $out");
	return is_deeply([ replay_problems($nats, uc $stream, $id, \@original, prefix => "$stream.") ], [], "$name: the same messages");
}

# The answer of a dry run, but for the times.
sub dry
{
	my ($source) = @_;

	return $node->safe_psql($db, "SELECT of_type, events, bytes, first_position, last_position FROM outbox.replay($source)");
}

# ---------------------------------------------------------------- from the database

my $survey = dry('');
check_command('a database', 'a2', '--from-database', $conninfo);
{
	local @ENV{qw(PGHOST PGPORT)} = ($node->host, $node->port);
	is((command('--from-database', $db))[0], 0, "a database's name is enough, as for psql");
}
my ($code, $out, $err) = command('--from-database', $conninfo, '--topic', 'outbox.x.>');
is($code, 0, 'without a target the command only counts');
like($out, qr/^event type +events +bytes.*^all +11 +\d+ +\d+ +\d+ +\S+Z +\S+Z$/ms, 'the events that match');

# ---------------------------------------------------------------- from the archive

is($node->safe_psql($db, "SELECT count(*) FROM outbox.purge(older_than => '0') WHERE action = 'removed'"), 1, 'now the events are in the archive');
is($node->safe_psql($db, 'SELECT count(*) FROM outbox.events'), 0, 'only');
is(dry("archive => '$directory'"), $survey, 'a dry run of the files says what that of the log said');
is(dry("clickhouse => '@{[$clickhouse->url]}'"), $survey, 'and so does one of ClickHouse');
check_command('files', 'b2', '--from-archive', $directory);
check_command('ClickHouse', 'c2', '--from-clickhouse', $clickhouse->url, '--database', $db);

# ---------------------------------------------------------------- resumed

$nats->tool('create', 'SMALL', 'small.>', '--max-msg-size', 100000);
my @to_small = ('--from-archive', $directory, '--to-nats', $url, '--stream', 'SMALL', '--subject-prefix', 'small');
($code, $out, $err) = command(@to_small);
is($code, 4, 'a refused event ends the command');
my ($position) = $err =~ /^outbox-replay: position (\d+): JetStream error 10054/ or fail("with the reason: $err");
my ($id, $behind, $stored) = $err =~ /to go on, add --batch-id (\S+) --behind (\d+) --stored (\S+); up to \d+ events/
  or fail("and how to go on: $err");
is($behind, $position - 1, 'just before it');
$nats->tool('delete', 'SMALL');
$nats->tool('create', 'SMALL', 'small.>');
($code, $out, $err) = command(@to_small, '--batch-id', $id, '--behind', $behind);
like("$code: $err", qr/^0: .*warning: without --stored/, 'and so it goes on');
is_deeply([ replay_problems($nats, 'SMALL', $id, [ grep { $_->{headers}{'ce-sequence'} > $behind } @original ], prefix => 'small.') ], [], 'to the end');
is((command(@to_small, '--batch-id', $id, '--behind', $behind, '--stored', $stored))[0], 4,
	'with --stored, it misses the earlier events');
my $begun = time();
($code, $out, $err) = command(@to_small, '--rate', 20, '--to-position', 25, '--quiet');
cmp_ok(time() - $begun, '>=', 1, 'a rate is kept');
is("$code$out$err", '0', 'and --quiet is quiet');

# On a terminal a bar shows how far it is.
$out = '';
IPC::Run::run([ 'script', '-qec', join(' ', 'outbox-replay', @to_small, '--to-position', 10), '/dev/null' ], '<', '/dev/null', '>', \$out);
like($out, qr{replayed \[=+\] 100% 10/10 }, 'a progress bar');

# ---------------------------------------------------------------- erased

my $table = $clickhouse->url;
my $secrets = q{SELECT arrayStringConcat(arraySort(groupArray(payload)), ' ') FROM outbox_events WHERE payload LIKE 'secret%'};
my $personal = q{SELECT outbox.enqueue_text('customer', id, 'changed', 'secret-' || id) FROM unnest('{ann,bob}'::text[]) id};

$node->safe_psql($db, $personal);
wait_published($node, $db) && purge_all($node, $db) or die 'not archived';
$node->safe_psql($db, $personal);
wait_published($node, $db) or die 'not published';
is($node->safe_psql($db, q{SELECT erased, remaining FROM outbox.erase('customer', 'ann') WHERE place = 'ClickHouse'}), '0|', 'an erasure reports ClickHouse');
purge_all($node, $db);
is($clickhouse->query($secrets), 'secret-ann secret-bob secret-bob', 'later rows lack the data');
$id = start_replay($node, $db, "clickhouse => '$table', aggregate_type => 'customer', target_prefix => 'e1', target_stream => 'E1'");
ok(wait_replay($node, $db, $id, 'done'), 'a replay of the earlier rows ends as done');
is(join(' ', map { $_->{payload} } $nats->dump('E1')), 'secret-bob secret-bob', 'and leaves the erased events out');
is($node->safe_psql($db, "SELECT count(*) FROM outbox.replays WHERE source = 'clickhouse' AND source_text ~ 'S3cret'"), 0, 'no password is shown');

my ($advice) = grep { $_->{text} =~ /^ALTER TABLE/ } blocks('docs/personal-data.md');
$clickhouse->query($advice->{text} =~ s/'shop'/'$db'/r =~ s/'42'/'ann'/r);
ok(wait_until(60, sub { $clickhouse->query($secrets) eq 'secret-bob secret-bob' }), "the manual's statement erases the earlier rows");
like(dry("clickhouse => '$table', aggregate_type => 'customer'"), qr/^\|2\|/, 'and the table can still be replayed');

# ---------------------------------------------------------------- errors

my @wrong = (
	[ 1, qr/exactly one of/ ],
	[ 1, qr/exactly one of/, '--from-archive', 'x', '--from-database', 'y' ],
	[ 1, qr/--from must be a time/, '--from-archive', 'x', '--from', 'yesterday' ],
	[ 1, qr/--to must be a time/, '--from-archive', 'x', '--to', '2023-02-29' ],
	[ 1, qr/ends before it begins/, '--from-archive', 'x', '--from', '2024-01-02', '--to', '2024-01-01T23:59:59Z' ],
	[ 1, qr/--rate must be a number from 1/, '--from-archive', 'x', '--rate', '0' ],
	[ 1, qr/needs --stream/, '--from-archive', 'x', '--to-nats', 'nats://127.0.0.1' ],
	[ 1, qr/not a valid pattern/, '--from-archive', 'x', '--topic', 'a.>.b' ],
	[ 1, qr/--stored must be/, '--from-archive', 'x', '--stored', '1,x' ],
	[ 1, qr/unrecognized option/, '--from-nowhere' ],
	[ 1, qr/unexpected argument "x"/, '--from-archive', 'x', 'x' ],
	[ 2, qr/could not open archive directory ".*": No such file/, '--from-archive', "$directory/none" ],
	[ 2, qr/no archive files/, '--from-archive', '/' ],
	[ 2, qr/could not connect to the database/, '--from-database', 'host=/nowhere' ],
	[ 2, qr/could not read from ClickHouse/, '--from-clickhouse', 'http://127.0.0.1:1/t', '--database', 'x' ],
	[ 3, qr{could not connect to nats://127.0.0.1:1}, '--from-archive', $directory, '--to-nats', 'nats://127.0.0.1:1', '--stream', 'X', '--connect-timeout', '1' ],
);
foreach my $case (@wrong)
{
	my ($expected, $words, @arguments) = @$case;

	($code, $out, $err) = command(@arguments);
	is($code, $expected, "outbox-replay @arguments");
	like($err, $words, 'says why');
}
my $shared = PostgreSQL::Test::Utils::tempdir();
append_to_file(sprintf('%s/outbox-%s-%020d-%020d.jsonl.gz', $shared, $_, 1, 2), '') foreach qw(app hr);
like((command('--from-archive', $shared, '--from-position', 3))[2], qr/^(?=.*-app-)(?=.*-hr-).*--database/,
	'an archive of two databases names both');
($code, $out, $err) = command('--help');
is($code, 0, '--help');
my $manual = slurp_file(PostgreSQL::Test::Utils::dirname(PostgreSQL::Test::Utils::dirname(__FILE__)) . '/../../docs/man/outbox-replay.1');
$manual =~ s/\\-/-/g;
ok(index($manual, "$_") >= 0, "the manual has $_") foreach $out =~ /(--[a-z][-a-z]+)/g;

check_no_crash($node);
done_testing();
