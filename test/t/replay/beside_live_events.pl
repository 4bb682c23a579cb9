# A replay beside a live stream: limits that remove handled events, an account that runs full,
# what earlier releases have recorded, and events that wait in NATS for their time.

use strict;
use warnings;

use IPC::Run;
use OutboxArchive;
use OutboxClickhouse;
use OutboxReplay;
use OutboxRunbook qw(steps);
use OutboxSql;
use OutboxTest;
use Test::More;

plan skip_all => 'NEWER_NATS_SERVER is not set' unless $ENV{NEWER_NATS_SERVER};

sub account
{
	my ($bytes) = @_;

	return (config => "no_auth_user: u\n"
		  . "accounts { SHOP { users: [ { user: u, password: p } ], jetstream { max_file: $bytes } } }");
}

my $nats = OutboxNats->start(program => $ENV{NEWER_NATS_SERVER}, account(800_000));
my $clickhouse = defined OutboxClickhouse::find() ? OutboxClickhouse->start : undef;
my $directory = archive_directory();
my $node = new_cluster('main', nats => $nats, extra => qq(outbox.stream_config = '{"allow_msg_schedules": true}'
	outbox.archive_directory = '$directory'\noutbox.archive_url = ') . ($clickhouse ? $clickhouse->url : '') . q('));

use_node($node);

sub replay_into
{
	my ($name, @arguments) = @_;

	push @arguments, "target_stream => '$name'", "target_prefix => '$name'";
	return start_replay($node, 'postgres', join(', ', @arguments));
}

sub outcome
{
	my ($id, @columns) = @_;
	my $job = "FROM outbox.replays r WHERE batch_id = '$id'";

	wait_for_query($node, 'postgres', "SELECT state IN ('done', 'stopped') $job") or die 'the replay does not end';
	return sql('SELECT ' . join(', ', map { "to_jsonb(r) ->> '$_'" } 'state', @columns) . " $job");
}

sub resume { my ($id) = @_; sql("SELECT outbox.replay_resume('$id')"); return $id }

sub command
{
	my ($name, @arguments) = @_;
	my @target = ('--to-nats', $nats->url, '--stream', $name, '--subject-prefix', $name, '--create-stream');

	IPC::Run::run([ 'outbox-replay', @target, @arguments ], '<', \'', '>', \my $said, '2>&1');
	return ($? >> 8) . ": $said";
}

my @from_log = ('--from-database', $node->connstr('postgres'));

sql(q{SELECT outbox.enqueue_text('order', i::text, 'placed', repeat('x', 1000)) FROM generate_series(1, 300) i});
wait_published($node, 'postgres') or die 'not published';

# ---------------------------------------------------------------- the account's storage

like(command('rebuild', @from_log), qr/^4: .*kept for live events.*to go on/s, 'the command stops short of the limit');
$nats->tool('purge', 'rebuild');
my $id = replay_into('rebuild');
like(outcome($id, 'last_error'), qr/^stopped\|.*kept for live events/, 'so does a job');
sql(q{SELECT outbox.enqueue_text('live', i::text, 'placed', repeat('x', 1000)) FROM generate_series(1, 20) i});
ok(wait_published($node, 'postgres', 320, timeout => 15), 'and live events still have room');
is(outcome(replay_into('few', 'to_position => 3')), 'done', 'a small replay fits into an account that is nearly full');
$nats->write_config(account(100_000_000));
$nats->restart;
is(outcome(resume($id), 'done'), 'done|300', 'the job goes on under a higher limit');

# ---------------------------------------------------------------- the target's limits

$nats->tool('create', 'short', 'short.>', '--max-msgs', 200);
$id = replay_into('short');
like(outcome($id, 'last_error'), qr/^stopped\|.*no longer has/, 'without consumers, removed events stop a replay');
$nats->api('CONSUMER.DURABLE.CREATE.short.c',
	'{"stream_name": "short", "config": {"durable_name": "c", "ack_policy": "explicit"}}');
is(outcome(resume($id)), 'stopped', 'a consumer that comes afterwards does not make it done');
like(outcome(replay_into('short'), qw(last_error note)), qr/^done\|\|.*"short" has removed/,
	'with a consumer, it is done and has a note');
like(command('short', @from_log), qr/^0: .*note: stream "short" has removed/s, 'which the command prints');
is(outcome(replay_into('short', 'to_position => 10'), 'note'), 'done|', 'no note if only older messages were removed');

# ---------------------------------------------------------------- the time of creation

my @rest = (@from_log, '--batch-id', '0190f5fe-7d4e-7cc1-a5cf-6f0e5f1d2c3b', '--behind', 3, '--to-position', 5);
like(command('few', @rest, '--stored', '3,1,1700000000000000000,few/'), qr/^0: /,
	'an earlier release\'s --stored is accepted, and another time of creation proves no loss');
like(command('few', @rest, '--stored', '3,1,-1,few/'), qr/^4: .*no longer has/s, 'a loss that it has recorded stays');

# A relay creates a lost stream like this, and subscriptions create their consumers again.
$nats->api('STREAM.CREATE.anew', '{"name": "anew", "subjects": ["anew.>"], "max_msgs": 1000, "first_seq": 4}');
$nats->api('CONSUMER.DURABLE.CREATE.anew.c',
	'{"stream_name": "anew", "config": {"durable_name": "c", "ack_policy": "explicit"}}');
like(command('anew', @rest, '--stored', '3,1:1700000000000000000,anew/'), qr/^4: .*no longer has/s,
	'a target that was created again to continue the sequences has lost the earlier events');

# ---------------------------------------------------------------- schedules

sql(q{SELECT outbox.enqueue_text('reminder', i::text, 'due', repeat('x', CASE i WHEN 3 THEN 3000 ELSE 1 END),
		not_before => now() + CASE i % 2 WHEN 0 THEN interval '30 days' ELSE interval '-1 s' END,
		headers => '{"Nats-Schedule": "@not_before"}') FROM generate_series(1, 4) i});
wait_published($node, 'postgres', 324) or die 'not published';
my $reminders = q{aggregate_type => 'reminder'};

sub leaves_out
{
	my ($name, $job) = @_;

	is(outcome($job, qw(total done not_due)), 'done|4|2|2', "$name: events that are not due are counted");
	like(outcome($job, 'note'), qr/not due .*lost their schedules/, "$name: and noted");
	return is(join(' ', map { attribute($_, 'subject') } $nats->dump($name)), '1 3', "$name: and left out");
}

leaves_out('log', replay_into('log', $reminders));
leaves_out('query', replay_into('query', $reminders, q{query => 'SELECT * FROM outbox.events'}));
like(command('command', @from_log, '--aggregate-type', 'reminder'), qr/^0: .*: 2 events,.*2 events were left out/s,
	'the command leaves them out too');

$nats->tool('create', 'resumed', 'resumed.>', '--max-msg-size', 2000);
$id = replay_into('resumed', $reminders);
is(outcome($id, 'not_due'), 'stopped|1', 'a job stops between two of them');
$nats->tool('update', 'resumed', '--max-msg-size', 9000);
leaves_out('resumed', resume($id));

wait_until(60, sub { sql(q{SELECT outbox.purge(older_than => '0')}); !sql('SELECT count(*) FROM outbox.events') })
  or die 'not purged';
leaves_out('files', replay_into('files', $reminders, "archive => '$directory'"));
leaves_out('table', replay_into('table', $reminders, "clickhouse => '" . $clickhouse->url . "'")) if $clickhouse;

$nats->tool('purge', 'OUTBOX');
my $recipe = (steps('Events that the log no longer has'))[0] =~ s{/var/lib/outbox-archive}{$directory}r;
like(($node->psql('postgres', $recipe, on_error_die => 1))[2], qr/WARNING: .*not due/,
	'the recovery from an archive says that it has not restored them');

check_no_crash($node);
done_testing();
