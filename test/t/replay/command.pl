# outbox-replay takes what people type, says why if nothing matches, and counts only real acknowledgements.

use strict;
use warnings;

use IPC::Run;
use OutboxArchive;
use OutboxClickhouse;
use OutboxErrors;
use OutboxHistory;
use OutboxTest;
use Test::More;

plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

my $db = 'postgres';
my $nats = OutboxNats->start;
my $clickhouse = OutboxClickhouse->start;
my $directory = archive_directory();
my $node = new_cluster('main', nats => $nats,
	extra => "jit = off\noutbox.retention = -1\noutbox.archive_directory = '$directory'\noutbox.archive_url = '" . $clickhouse->url . "'");
my @database = ('--from-database', $node->connstr($db));
my @clickhouse = ('--from-clickhouse', $clickhouse->url);
my @target = ('--to-nats', $nats->url, qw(--nats-stream events --subject-prefix r));
$nats->tool('create', 'events', 'r.outbox.>');

like(replay_command(@clickhouse), qr/^0: .*no event matches: the source has no published events/, 'an empty table says so');
publish_events($node, $db, 'resource.changed', 3);
publish_events($node, $db, 'resource.added', 2);
publish_events($node, $db, 'outbox.own', 2);
$node->safe_psql($db, q{SELECT outbox.enqueue('shop.user', '1', 'joined', '1'), outbox.enqueue('a', '1', 'own', '1', subject => 'outbox.own')});
ok(wait_published($node, $db, 9), 'events are published');
my $day = $node->safe_psql($db, q{SELECT (min(created_at) AT TIME ZONE 'UTC')::date FROM outbox.events});

like(replay_command(@database, '--from', "$day 00:00:00 UTC", '--to', '2999-01-01 01:00:00 +0100'), qr/^0: .*^all +9 /ms, 'a zone may follow a space');
like(replay_command(@database, '--form', $day), qr/^1: [^\n]*'--form'\nTry /, 'an unknown option is named');
like(replay_command(@database, '--topic', ''), qr/^1: .*--topic has no value/, 'so is one without a value');
like(replay_command(@database, '--from', $day, '08:00'), qr/^1: .*"08:00".*quotes/, 'a time without quotes is explained');
like(replay_command(@database, '--to-nats', $nats->url . ';' . $nats->url), qr/^1: .*--to-nats.*commas/, 'so are URLs with a semicolon between them');
like(replay_command(@database, '--ack-timeout', '1m30s', '--connect-timeout', '5 seconds'), qr/^0: /, 'durations have the units of stream_config');

sub check_source
{
	my (@source) = @_;
	my $before = $nats->info('events')->{messages};
	my @cases = (
		[ [qw(--topic resource.*)], qr/used as an event type.*^all +5 /ms ],
		[ [qw(--topic outbox.own)], qr/event type +events.*^own +1 .*^all +1 /ms ],
		[ [qw(--topic outbox.own --behind 9)], qr/no event matches after --behind 9/ ],
		[ [qw(--topic outbox.order.*.resource.added)], qr/no event matches.*use --topic "outbox\.order\.\*\.resource%2Eadded"/ ],
		[ [qw(--topic outbox.shop.user.>)], qr/no event matches.*use --topic "outbox\.shop%2Euser\.>"/ ],
		[ [qw(--topic nothing)], qr/no event matches.*subjects look like "outbox\.order\.1\.resource%2Echanged"/ ],
		[ [ '--from', $day, '--to', $day, @target, '--quiet' ], qr/no event matches.*same instant.*midnight/ ],
		[ [qw(--topic resource.added --to 2001-01-01)], qr/no event matches between --from and --to.*the first is from \d{4}-/ ],
		[ [qw(--event-type Joined)], qr/no event matches all of the filters/ ]);

	like(replay_command(@source, @{ $_->[0] }), qr/^0: .*$_->[1]/s, "$source[0] @{ $_->[0] }[0, 1]") foreach @cases;
	my @whole = (@source, qw(--topic resource.changed --from), $day, qw(--to 2200-01-01));

	push @whole, replay_command(@whole) =~ /^2: .*archive ends.*(--to-position) (\d+)/s;
	like(replay_command(@whole, @target), qr/^0: .*: 3 events/s, "$source[0]: a type as the topic");
	is($nats->info('events')->{messages} - $before, 3, 'sends the events of that type');
	return;
}

check_source(@database);
like(dry_run($node, $db, "from_time => '$day', to_time => '$day'"), qr/WARNING: .*single instant/, 'replay() warns of one date as both ends, too');

like(replay_command(@database, '--ack-timeout', $_, '--connect-timeout', $_), qr/^0: /, "a timeout of $_") foreach '5', '500ms', '1.5s', '2 min', '1m', '1h';
like(replay_command(@database, '--ack-timeout', $_), qr/^1: .*such as 500ms/, "no timeout of $_") foreach qw(0 5x ms 2h nan -1s);

ok(wait_until(60, sub { purge_all($node, $db) =~ /^removed\|9\|/ }), 'the events are archived');
check_source('--from-archive', $directory);
check_source(@clickhouse);
is_deeply([ map { $_->{headers}{'ce-source'} } $nats->dump('events') ], [ ('/outbox/postgres') x 9 ], 'the only database of a table names the source');
like(replay_command(@clickhouse, qw(--database postgre)), qr/^0: .*no event matches.*databases are: postgres$/m, 'a misspelled database is named');
$clickhouse->query(q{INSERT INTO outbox_events (position, created_at, database) VALUES (1, '2026-01-01', 'other')});
like(replay_command(@clickhouse), qr/^1: .*needs --database.*other,postgres/, 'a table with several databases needs --database');

# The messages that a consumer has taken are not missed.
$node->safe_psql($db, q{CREATE FUNCTION take(outbox.message) RETURNS void LANGUAGE sql AS ''});
foreach my $kind (qw(interest workqueue))
{
	$nats->api("STREAM.CREATE.$kind", qq({"name": "$kind", "subjects": ["$kind.>"], "retention": "$kind"}));
	$node->safe_psql($db, "SELECT outbox.subscribe(stream => '$kind', durable => '$kind', handler => 'take')");
	wait_until(60, sub { eval { $nats->api("CONSUMER.INFO.$kind.$kind", ''); 1 } }) or die 'no consumer';
	like(replay_command('--from-archive', $directory, '--to-nats', $nats->url, '--stream', $kind,
		'--subject-prefix', $kind, qw(--rate 20)), qr/^0: .*: 9 events/s, "a consumed $kind stream is a good target");
}

# No stream has this subject yet, so only the responder answers.
my $responder = respond($nats, 'r.core.joined', '{"stream":"events","seq":0,"duplicate":true}');
my ($out, $err) = ('', '');
my $command = IPC::Run::start([ 'outbox-replay', '--from-archive', $directory, @target, qw(--event-type joined --subject-template core.{event_type}) ],
	'<', \'', '>', \$out, '2>', \$err);
ok(wait_until(60, sub { arrivals($responder) > 1 }), 'an event whose answer has sequence 0 is sent again');
stop_responding($responder);
$command->signal('INT');
$command->finish;
like(($? >> 8) . ": $out", qr/^[1-9]\d*: batch \S+ 0 events, up to position 0.*stopped early/, 'and does not count as sent');

check_no_crash($node);
done_testing();
