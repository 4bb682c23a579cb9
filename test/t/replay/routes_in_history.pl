# Archives record which stream took an event, and outbox-replay follows routes or refuses to send.

use strict;
use warnings;

use OutboxArchive;
use OutboxClickhouse;
use OutboxHistory;
use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

my $db = 'postgres';
my $nats = OutboxNats->start;
my $clickhouse = OutboxClickhouse->start;
my $directory = archive_directory();
my $node = new_cluster('main', nats => $nats,
	extra => "jit = off\noutbox.retention = -1\noutbox.archive_directory = '$directory'\noutbox.archive_url = '" . $clickhouse->url . "'");
use_node($node, $db);
my @streams = qw(OUTBOX BILLING ORDERS_0 ORDERS_1);

sub publish_all_types
{
	sql(q{SELECT outbox.enqueue(t, id, 'was.made', '{}') FROM unnest('{user, invoice, order}'::text[]) t, unnest('{a, b}'::text[]) id ORDER BY t, id});
	wait_all_published($node, $db) or die 'the events are not published';
	return;
}

# Runs the command, and returns what it says, and the messages that it has added to these streams.
my $batches = 0;
sub replay
{
	my ($server, $names, @arguments) = @_;
	my $id = sprintf('00000000-0000-4000-8000-%012d', ++$batches);
	my $said = replay_command('--to-nats', $server->url, '--batch-id', $id, @arguments);
	my @added;

	foreach my $stream (@$names)
	{
		push @added, map { "$stream:$_->{subject}" } grep { $_->{msg_id} =~ /^$id:/ } $server->dump($stream);
	}
	return ($said, "@added");
}

sub replayed { my (@arguments) = @_; my ($said, $added) = replay(@arguments); return $said =~ /^0: batch/ ? $added : $said }

sql(q{CREATE ROLE reader LOGIN; SELECT outbox.grant_reader('reader'); CREATE ROLE by_hand LOGIN; GRANT USAGE ON SCHEMA outbox TO by_hand;
	GRANT SELECT ON outbox.events TO by_hand; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA outbox TO by_hand});
my ($reader, $by_hand) = map { $node->connstr($db) . " user=$_" } qw(reader by_hand);

# --------------------------------------------------------------- without routes

publish_all_types();
like(replay_command('--from-database', $by_hand), qr/^2: .*grant_reader/,
	'a role that may not read the exact payloads is refused');
sql('GRANT SELECT ON outbox.sent_payloads TO by_hand');
like(replay_command('--from-database', $by_hand), qr/^0: .*^all +6 /ms, 'without routes, a role needs no right to read them');
is(purge_all($node, $db), 'removed|6|0|', 'a range is archived');
is_deeply([ map { exists $_->{stream} ? 1 : 0 } archived_events($directory) ], [ (0) x 6 ], 'its lines have only the keys of version 1.0.0');

# ------------------------------------------------------------ from the database

sql(q{SELECT outbox.route('invoice', 'BILLING', stream_config => '{"max_msgs": 500}'), outbox.route('order', 'ORDERS', partitions => 2)});
publish_all_types();
my $routed = 'OUTBOX:outbox.user.a.was%2Emade OUTBOX:outbox.user.b.was%2Emade BILLING:billing.invoice.was.made BILLING:billing.invoice.was.made'
  . ' ORDERS_0:orders.0.order.was.made ORDERS_1:orders.1.order.was.made';
my @database = ('--from-database', $reader);

is(replayed($nats, \@streams, @database), $routed, 'without --stream, each event goes where its route leads');
is(replayed($nats, \@streams, @database, '--topic', 'orders.1.>'), 'ORDERS_1:orders.1.order.was.made', '--topic knows the subjects of routes');
like(replay_command(@database, '--topic', 'billing.in:voice.>'), qr/use --topic "billing\.in%3Avoice\./, 'and so does its advice');
like(join('|', replay($nats, \@streams, @database, qw(--aggregate-type invoice --stream OUTBOX))), qr/^4: .*\|\z/s, 'another stream refuses routed events');
is(replayed($nats, ['COPY'], @database, qw(--stream COPY --subject-prefix copy --create-stream --aggregate-type order)),
	'COPY:copy.orders.0.order.was.made COPY:copy.orders.1.order.was.made', 'a copy keeps the subjects of the routes');
like(replay_command('--from-database', $by_hand), qr/^2: .*could not read the routes.*grant_reader/, 'a role that may not read the routes is told so');

# ----------------------------------------------------------------- from archives

is(purge_all($node, $db), 'removed|6|0|', 'a range with routes is archived');
my $took = 'BILLING BILLING ORDERS_0 ORDERS_1 OUTBOX OUTBOX';
is(join(' ', map { $_->{stream} // () } archived_events($directory)), $took, 'the file names the stream of each event');
is($clickhouse->query('SELECT stream FROM outbox_events WHERE position > 6 ORDER BY position') =~ tr/\n/ /r, $took, 'and so does ClickHouse');
is(problems($node, $db), '', 'the files verify');

foreach my $source ([ '--from-archive', $directory ], [ '--from-clickhouse', $clickhouse->url ])
{
	like(join('|', replay($nats, \@streams, @$source, qw(--stream OUTBOX))), qr/^1: .*position 7 .*"BILLING".*--routes-from.*\|\z/s,
		"$source->[0] sends nothing without the routes");
	is(replayed($nats, \@streams, @$source, '--routes-from', $reader, '--from-position', 7), $routed, 'and follows those of --routes-from');
}
my @archive = ('--from-archive', $directory, '--from-position', 7);
is( replayed($nats, \@streams, @archive, qw(--aggregate-type invoice --stream BILLING --subject-template billing.{event_path})),
	'BILLING:billing.was.made BILLING:billing.was.made', 'one stream needs no database');
like(replay_command(@archive, '--routes-from', $node->connstr('template1')), qr/^2: .*does not have the extension/, 'a database without the extension is no source of routes');

my $empty = OutboxNats->start(name => 'empty', monitor => 1);
is(replayed($empty, \@streams, @archive, '--routes-from', $reader, '--create-stream'), $routed, 'an empty server gets all streams');
is_deeply([ @{ $empty->stream_config('BILLING') }{qw(max_msgs subjects)} ], [ 500, ['billing.>'] ], 'as their routes describe them');

# ------------------------------------------------------- a table of version 1.0.0

$clickhouse->query($clickhouse->definition =~ s/outbox_events/old/r =~ s/^ +stream .*\n//mr =~ s/ORDER BY .*/ORDER BY (database, position)/r);
alter_system($node, "outbox.archive_url = '" . $clickhouse->url(table => 'old') . "'");
publish_all_types();
sql(q{SELECT outbox.unroute(aggregate_type) FROM outbox.routes});
is(purge_all($node, $db), 'removed|6|0|', 'a table without the column takes routed events');
is($clickhouse->query('SELECT count() FROM old'), 6, 'all of them');
like(slurp_file($node->logfile), qr/ALTER TABLE old ADD COLUMN stream/, 'the log says how to add the column');
is(join(' ', map { $_->{stream} // () } archived_events($directory)), "$took $took", 'the file names streams whose routes are gone');
like(replay_command('--from-clickhouse', $clickhouse->url(table => 'old'), '--to-nats', $nats->url, qw(--stream OUTBOX)),
	qr/^0: .*warning: the table does not record streams.* 6 events/s, 'a replay from that table warns that it cannot know');

check_no_crash($node);
done_testing();
