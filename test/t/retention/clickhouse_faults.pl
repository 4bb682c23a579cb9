# A ClickHouse that merges, skips or loses rows, lags or fails in mid-answer lets no event go missing in silence.

use strict;
use warnings;

use HTTP::Tiny;
use IO::Socket::INET;
use OutboxArchive;
use OutboxClickhouse;
use OutboxHistory;
use OutboxSql;
use OutboxTest;
use POSIX ();
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

my $db = 'postgres';
my $clickhouse = OutboxClickhouse->start;
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retention = -1\nautovacuum = off");
my $notes = PostgreSQL::Test::Utils::tempdir();
my $filter = q{aggregate_type => 'order', aggregate_id => '2'};
use_node($node, $db);

# Passes a request on to ClickHouse, with the fault that a file names. So it stands in for newer servers and replicas.
sub answer
{
	my ($client) = @_;
	my $head = do { local $/ = "\r\n\r\n"; <$client> };
	my ($path, $login) = $head =~ /^POST (\S+).*^Authorization: ([^\r]*)/ms;
	my ($header, $unsent) = ('', 0);
	read($client, my $query, ($head =~ /^Content-Length: (\d+)/m)[0]);

	append_to_file("$notes/inserts", "$path\n") if $query =~ /^INSERT/;
	$query =~ s/WHERE/WHERE NOT (position BETWEEN 5110 AND 5159) AND/ if -e "$notes/lag" && $query =~ /JSONEachRow/;
	$query =~ s/LIMIT 5000/LIMIT 700/ if -e "$notes/short" && $query =~ /JSONEachRow/;
	my $response = HTTP::Tiny->new->post("http://127.0.0.1:$clickhouse->{port}$path",
		{ content => $query, headers => { Authorization => $login } });
	my ($status, $body) = ($response->{status}, $response->{content} // '');

	# A job reads all pages once for its total, before it sends any event.
	append_to_file("$notes/lag", '') if -e "$notes/late" && $query =~ /JSONEachRow/ && $body eq '';
	($status, $body) = (500, 'Code: 497. Not enough privileges.') if -e "$notes/denial" && $query =~ /uniqExact/;
	($status, $body) = (500, 'Code: 452. Setting should not be changed.')
	  if -e "$notes/fixed" && $path =~ /quorum|allow_errors/;
	($body, $unsent) = ("$body\r\n__exception__\r\ntag\r\nCode: 241. Memory limit exceeded\n", 1)
	  if -e "$notes/break" && $query =~ /JSONEachRow/;
	$header = "X-ClickHouse-Exception-Code: 209\r\n" if -e "$notes/header" && $query =~ /^INSERT/;
	$header .= 'Content-Length: ' . (length($body) + $unsent);
	print {$client} "HTTP/1.1 $status Status\r\n$header\r\n\r\n$body";
	return close($client);
}

my $listener = IO::Socket::INET->new(LocalAddr => '127.0.0.1', Listen => 5, Timeout => 300) or die "listen: $!";
my $proxy = fork() // die "fork: $!";
if ($proxy == 0)
{
	OutboxNats::_die_with_parent();
	while (my $client = $listener->accept) { answer($client) }
	POSIX::_exit(0);
}

sub faults
{
	unlink(glob("$notes/*"));
	append_to_file("$notes/$_", '') foreach @_;
	return;
}

sub url { return $clickhouse->url(port => $listener->sockport, @_) }

# Unlike a reload, this is in force for the next cleaner at once. Only under a dump's setting may it have a password.
sub archive_into { return sql("SET check_function_bodies = off; ALTER DATABASE $db SET outbox.archive_url = '" . url(@_) . "'") }
sub definition { return $clickhouse->definition =~ s/outbox_events/$_[0]/r }
sub replayed { return dry_run($node, $db, join(', ', "clickhouse => '" . url() . "'", @_)) }

sub start_job
{
	my ($name, @more) = @_;
	my $arguments = join(', ', "target_prefix => '$name'", "target_stream => '\U$name'", @more);

	return sql("SELECT batch_id FROM outbox.replay(clickhouse => '@{[ url() ]}', $arguments)");
}

# Waits for the end of a job, and returns its state and its note.
sub outcome
{
	my ($job) = @_;

	wait_until(60, sub { replay_field($node, $db, $job, 'state') =~ /^(done|stopped)$/ });
	return replay_field($node, $db, $job, q{concat_ws(': ', state, note)});
}

sub keep_only
{
	my ($condition) = @_;

	$clickhouse->query($_)
	  foreach 'TRUNCATE TABLE outbox_events', "INSERT INTO outbox_events SELECT * FROM whole WHERE $condition";
	return;
}

# --- Three ranges have the positions 1 to 121, 122 to 180, and 181 to 6180. Position 31 is carried into the second one,
# and a rollback has taken 11 to 30.
archive_into();
publish_events($node, $db, 'first', 10);
sql(q{BEGIN; SELECT outbox.enqueue('order', '1', 'undone', '1') FROM generate_series(1, 20); ROLLBACK});
sql(q{SELECT outbox.pause('later'); SELECT outbox.enqueue('later', '1', 'carried', '1')});
publish_events($node, $db, 'first', 90);
is(purge_all($node, $db) =~ s/\n.*//sr, 'removed|100|1|', 'an event is carried over');
sql(q{SELECT outbox.resume('later')});
publish_events($node, $db, 'second', 59);
wait_published($node, $db) or die 'the carried event is not published';
is(purge_all($node, $db), 'removed|60|0|', 'and archived with the next range');
like(slurp_file("$notes/inserts"), qr/insert_quorum_timeout=\d{5}\b/, 'ClickHouse gives up on a quorum before we do');
faults('fixed');
publish_events($node, $db, 'third', 6000);
is(purge_all($node, $db), 'removed|6000|0|', 'a user who may not change that timeout goes on archiving');
$clickhouse->query($_) foreach definition('whole'), 'INSERT INTO whole SELECT * FROM outbox_events';
is(replayed(), 6160, 'a whole table is replayed');
is(replayed($filter), 616, 'also with a filter');

faults('break');
like(replayed(), qr/ERROR: .*Code: 241. Memory limit exceeded/, "a broken answer gives ClickHouse's own error");

faults('lag');
like(replayed(), qr/ERROR: .*has sent only/, 'pages from a replica that lags stop a replay');
like(replayed($filter), qr/ERROR: .*has sent only/, 'also one with a filter');
foreach my $pages (qw(long short))
{
	faults('late', $pages);
	my $job = start_job($pages);
	is(outcome($job), 'stopped', "a job with $pages pages stops");
	cmp_ok(replay_field($node, $db, $job, 'done'), '>', 0, 'after it has sent events');
	faults($pages);
	sql("SELECT outbox.replay_resume('$job')");
	is(outcome($job), 'done', 'it can be resumed');
	is($nats->info(uc $pages)->{messages}, 6160, 'and leaves no gap');
}
faults();

keep_only('NOT (position BETWEEN 131 AND 140)');
like(replayed(), qr/ERROR: .*only 6150 of the 6160 events/, 'the rows of an earlier range do not hide a loss');
like(replayed('from_position => 125'), qr/ERROR: .*has only/, 'even if that range is not wanted');
like(replay_command('--from-clickhouse', url(), '--database', $db, '--routes-from', $node->connstr($db)),
	qr/^2: .*has only/, 'nor from the command');
is(replayed('from_position => 181'), 6000, 'later ranges can be replayed');

keep_only('position > 60');
is(replayed(), 6120, 'the oldest rows may expire, with the carried one');
is(replayed('from_position => 122'), 6059, 'which does not hinder a later start');
is(outcome(start_job('expired', $filter)), 'done', 'a job has no note if every position has its row');
keep_only('position > 60 AND NOT (position BETWEEN 131 AND 140)');
like(outcome(start_job('hidden', $filter)), qr/^done: .*122 to 6180/, 'it has one if a loss may pass for a rollback');
is(outcome(start_job('later', $filter, 'from_position => 181')), 'done', 'but not if it leaves those ranges out');
keep_only('position NOT IN (50, 51) AND NOT (position BETWEEN 131 AND 140)');
like(outcome(start_job('beside', $filter, 'from_position => 125')),
	qr/^done: .*31 to 6180/, 'it also has one if the rows of a range that it leaves out may hide a loss');
keep_only('position > 60 AND NOT (position BETWEEN 131 AND 151)');
like(replayed(), qr/ERROR: .*has only/, 'more lost rows than rolled-back positions stop a replay');

# --- Tables that would merge different events
publish_events($node, $db, 'fourth', 20);
$clickhouse->query(definition('merging') =~ s/ORDER BY .*/ORDER BY (database, created_at, payload)/sr);
$clickhouse->query(definition('spread') =~ s/,\s+day .*/) ENGINE = Distributed(here, default, merging)/sr);
foreach my $table (qw(merging spread))
{
	archive_into(table => $table);
	like(purge_all($node, $db), qr/^kept\|20\|.*neither event_id nor position/, "table $table is no archive");
}
$clickhouse->query(definition('plain') =~ s/ENGINE = .*/ENGINE = MergeTree ORDER BY aggregate_id/sr);
archive_into(table => 'plain');
is(purge_all($node, $db), 'removed|20|0|', 'a table that merges no rows may have any key');

# --- A user without SELECT, whose profile skips the rows that the table cannot take
my $lint = q{SELECT count(*) FROM outbox.lint() WHERE object ~ 'archive_url' AND remedy ~ 'SELECT'};
faults('denial');
publish_events($node, $db, $_, 10) foreach qw(2026-01-01 none);
$clickhouse->query(definition('narrow') =~ s/(event_type +)String/$1Date/r);
archive_into(table => 'narrow', user => 'skipping');
like(purge_all($node, $db), qr/^kept\|20\|/, 'a range stays if some of its rows would be skipped');
faults('denial', 'fixed');
like(purge_all($node, $db), qr/^kept\|20\|/, 'also if the user may not turn skipping off');
faults('fixed');
like(purge_all($node, $db), qr/^kept\|20\|.*has only/, 'with SELECT, the look-up decides for such a user');
archive_into(user => 'skipping');
faults('denial', 'header');
like(purge_all($node, $db), qr/^kept\|20\|.*error 209/, 'or if only a header tells of an error');
faults('denial');
is(purge_all($node, $db), 'removed|20|0|', 'that user can archive into a sound table');
is(sql($lint), 1, 'and lint() asks for SELECT');
faults('fixed');
publish_events($node, $db, 'last', 1);
purge_all($node, $db);
is(sql($lint), 0, 'until a range was looked up');

kill('KILL', $proxy);
waitpid($proxy, 0);
check_no_crash($node);
done_testing();
