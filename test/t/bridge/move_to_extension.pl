# The move from the kit to the extension, by the steps of docs/upgrading.md. Consumers get the same messages in the same
# streams as if the sidecar had stayed: also those that are paused, scheduled or not yet read.

use strict;
use warnings;

use OutboxBridge;
use OutboxDocs;
use OutboxSidecar;
use OutboxSource;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start(max_payload => 8192);
my $node = new_cluster('main', nats => $nats, create_extension => 0, extra => 'max_worker_processes = 16');
my $data = PostgreSQL::Test::Utils::tempdir_short() . '/volume';
my ($move) = grep { /outbox_kit/ } map { $_->{text} } blocks('docs/upgrading.md');
my $without_events = $move =~ s/^.*source_move_events.*\n//mr;

add_source($node);
use_node($node, 'shop');

sub app { return source_sql($node, 'app', $_[0]) }
sub sidecar { return sidecar_sql($data, $_[0]) }
sub sidecar_says { my ($query) = @_; return wait_until(60, sub { sidecar($query) eq 't' }) || die "never: $query" }
sub has_kit { return sql(q{SELECT to_regclass('outbox.source_event') IS NOT NULL}) eq 't' }

sub start_sidecar
{
	my $sidecar = OutboxSidecar->start('--source', source_conninfo($node), '--nats', $nats->url, '--data', $data);

	sidecar_says(q{SELECT state = 'active' FROM outbox.bridge_status});
	return $sidecar;
}

sub enqueue
{
	my ($type, $event, $more) = @_;

	return app("SELECT outbox.enqueue('$type', '1', '$event', '{}'" . ($more // '') . ')');
}

sub types_in { my ($stream) = @_; return join(' ', sort map { attribute($_, 'type') } $nats->dump($stream)) }

# --- what the move refuses

my $sidecar = start_sidecar();

sidecar(q{SELECT outbox.route('invoice', 'BILLING', 'billing.{event_path}', stream_config => '{"max_msgs": 900}'),
	outbox.route('ticket', 'TICKETS', partitions => 2), outbox.pause(aggregate_type => 'mail', reason => 'down'),
	outbox.pause(subject => 'outbox.sms.>')});
enqueue(@$_) foreach [qw(order placed)], [qw(invoice early)], [qw(mail first)], [qw(sms text)];
enqueue('reminder', 'soon', q{, not_before => now() + interval '1 day'});
enqueue('reminder', 'behind');
my $discarded = enqueue('mail', 'discarded');
app(q{SELECT outbox.enqueue('mail', 'gone', 'erased', '{}')});
app(q{SELECT outbox.enqueue_text('big', '1', 'dead', repeat('x', 9000))});
sidecar_says('SELECT count(*) = 1 FROM outbox.dead_letters');
sidecar("SELECT outbox.discard('unwanted', '$discarded')");
sidecar(q{SELECT outbox.erase('mail', 'gone')});
sidecar_says('SELECT saved AND EXISTS (SELECT FROM outbox.discarded_events) FROM outbox.bridge_status');
like(error_of($move), qr/ERROR: .*while a sidecar reads/, 'the move is refused while a sidecar runs');

$sidecar->finish('TERM');
like(error_of($move), qr/ERROR: .*dead letters/, 'and while the source has a dead letter');
$sidecar = start_sidecar();
sidecar(q{SELECT outbox.discard('too large', aggregate_type => 'big')});
wait_for_query($node, 'shop', 'SELECT count(*) = 0 FROM outbox.source_failure');
wait_finished($node, 4);
my $routes = 'SELECT aggregate_type, streams, subject_template, stream_config FROM outbox.routes ORDER BY 1';
my $pauses = 'SELECT aggregate_type, subject, reason FROM outbox.pauses ORDER BY 1';
my @configuration = map { sidecar($_) } $routes, $pauses;
$sidecar->finish('TERM');

my $other_stream = q{SET outbox.stream = 'OTHER';};
my ($confirm) = error_of("$other_stream $move") =~ /ERROR: .*another default stream.*(SELECT .*?;)/s;
ok($confirm, 'and with another default stream');
is(error_of("$other_stream BEGIN; $confirm " . $move =~ s/^BEGIN.*//mr =~ s/COMMIT/ROLLBACK/r), '',
	'... unless the owner confirms that');
like(error_of($move =~ s/READ COMMITTED/REPEATABLE READ/r), qr/ERROR: .*READ COMMITTED/, 'and with an old snapshot');
like(error_of(q{SET outbox.cloudevents_source = '/new';} . $move =~ s/COMMIT;/ROLLBACK;/r),
	qr{WARNING: .*ce-source.*"/outbox/shop"}s, 'it warns of another ce-source');
ok(has_kit(), 'the kit is as it was');

# --- events that no sidecar has read

app(q{
	SELECT outbox.enqueue('invoice', '1', 'unread', '{"b": 1, "a": 2}', '{"k": "v"}', 'billing.own', priority => 3,
		occurred_at => '2024-01-01Z', dataschema => 'urn:s', aggregate_version => 7);
	SELECT outbox.enqueue_text('invoice', '1', 'text', 'a  b', content_type => 'text/plain');
	SELECT outbox.enqueue_bytes('invoice', '1', 'bytes', 'raw')});
source_sql($node, 'owner', q{CREATE TABLE invoices (total int, id int PRIMARY KEY);
	SELECT outbox.capture('invoices', 'invoice'); INSERT INTO invoices VALUES (5, 1)});
enqueue('mail', 'second');

# --- the steps of 1.5.0

sql_in('postgres', 'CREATE DATABASE earlier TEMPLATE shop');
my $too_early = $move =~ s/^(?=.*source_move_events)/SELECT outbox.enqueue('mail', '1', 'newer', '{}');\n/mr;

like(($node->psql('earlier', $too_early))[2], qr/ERROR: .*after newer/, 'no event moves behind a newer one');
# Armed, this copy would publish the same events, with its own name as their source.
$node->safe_psql('earlier', $without_events =~ s/^(?=COMMIT)/SELECT outbox.disarm('a copy');\n/mr);
is(sql_in('earlier', 'SELECT count(*), (SELECT count(*) FROM outbox.pauses) FROM outbox.events'), '9|2',
	'without the step for the events, the move still takes them along');
sql_in('postgres', 'DROP DATABASE earlier WITH (FORCE)');

# --- a pause that the database's encoding cannot hold

sql_in('postgres', q{CREATE DATABASE latin OWNER owner TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'});
run_kit($node, 'latin');
sql_in('latin', q{UPDATE outbox.source_state
	SET configuration = '{"pause 1": {"aggregate_type": "pr\303\274fung", "reason": "\342\200\223"}}'});
like(($node->psql('latin', $move))[2], qr/ERROR: .*routes and pauses/, 'the move garbles no pause');
$node->safe_psql('latin', q{UPDATE outbox.source_state SET configuration = overlay(configuration PLACING '-'
	FROM length(configuration) - 5 FOR 3);} . $move);
is(sql_in('latin', q{SELECT convert_to(aggregate_type, 'UTF8'), reason FROM outbox.pauses}), '\x7072c3bc66756e67|-',
	'and takes one that the encoding can hold');

# --- the move waits for an open transaction

my $columns = 'event_id, aggregate_type, aggregate_id, event_type, subject, headers, occurred_at, priority, not_before,
	content_type, dataschema, aggregate_version, coalesce(payload, to_jsonb(payload_text)), payload_bytes';
my $waiting = "SELECT $columns FROM outbox.events WHERE aggregate_type IN ('mail', 'sms', 'reminder')
	AND publish_state = 'pending' ORDER BY position";
my $before = sql($waiting);
my $mover = $node->background_psql('shop');

app(q{BEGIN; SELECT outbox.enqueue('invoice', '1', 'open', '{}'); PREPARE TRANSACTION 'open'});
$mover->query_until(qr/sent/, "\\echo sent\n$move\n");
wait_for_query($node, 'shop', 'SELECT count(*) = 1 FROM pg_locks WHERE NOT granted');
app(q{COMMIT PREPARED 'open'});
is($mover->query_safe('SELECT 1') =~ s/\A.*\n//sr, 1, 'the move succeeds without a warning');
$mover->quit;

# --- afterwards

is_deeply([ map { sql($_) } $routes, $pauses ], \@configuration, 'the extension has the routes and pauses');
app(q{SELECT outbox.enqueue('invoice', '1', 'late', '{}'), outbox.enqueue('order', '1', 'paid', '{}')});
wait_for_query($node, 'shop', q{SELECT count(published_at) = 7 FROM outbox.events});
is(sql($waiting), $before, 'paused and scheduled events wait, with their ids and in their order');
is(types_in('OUTBOX'), 'paid placed', '... and none of them is sent');

my @invoices = $nats->dump('BILLING');
my @sequences = map { attribute($_, 'sequence') } @invoices;

is_deeply(
	[ map { attribute($_, 'type') . " $_->{payload}" } @invoices ],
	[ 'early {}', 'unread {"a": 2, "b": 1}', 'text a  b', 'bytes raw', 'invoice.created {"total":5,"id":1}', 'open {}',
		'late {}' ],
	'routed events reach their stream once, in order and unchanged');
is_deeply(\@sequences, [ sort { $a <=> $b } @sequences ], '... with a rising ce-sequence');
is(join(' ', $invoices[1]{subject}, $invoices[1]{headers}{k}, map { attribute($invoices[1], $_) } qw(source dataschema)),
	'billing.own v /outbox/shop urn:s', '... and with their metadata');

sql(q{SELECT outbox.resume(aggregate_type => 'mail'); SELECT outbox_kit.source_move_events()});
wait_for_query($node, 'shop', q{SELECT count(published_at) = 9 FROM outbox.events});
is(types_in('OUTBOX'), 'first paid placed second', 'after the pause come its events, but no discarded or erased one');
is(sql('SELECT count(*) FROM outbox.pauses'), 1, 'a second call moves nothing');
is(sql('SELECT event_type FROM outbox_kit.events ORDER BY position'), "placed\nearly\ndiscarded\nerased\ndead",
	'the kit keeps its finished events');

check_no_crash($node);
done_testing();
