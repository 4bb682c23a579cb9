# Under traffic a sidecar fetches with outbox.source_next(), and still does all else. The source's log shows each call.

use strict;
use warnings;

use JSON::PP;
use OutboxBridge;
use OutboxCheapRead;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('sidecar', nats => $nats, initdb => [ '--encoding=UTF8', '--locale=C' ]);
my $source = new_source('source', initdb => [ '--encoding=UTF8', '--locale=C' ], extra => 'log_statement = none');
my ($offset, $sidecar_offset);

sub owner { return source_sql($source, 'owner', $_[0]) }
sub on { return $node->safe_psql('postgres', $_[0]) }
sub mark { return ($offset, $sidecar_offset) = (-s $source->logfile, -s $node->logfile) }
sub errors { return join("\n", slurp_file($node->logfile, $sidecar_offset) =~ /cannot read its source: (.*)/g) }

# Returns the calls since the mark, except probes. A read is its request, and a cheap call has only the receipt's id.
sub calls
{
	my @first_arguments = slurp_file($source->logfile, $offset) =~ /[Pp]arameters: \$1 = '(\d+|\{.*"rows".*\})'/g;

	return map { /^\d/ ? { is_cheap => 1, receipt => { id => $_ } } : decode_json($_) } @first_arguments;
}

# A letter for each call: n is a cheap one, b a read that leaves its page, and r any other read.
sub letters { return join('', map { $_->{is_cheap} ? 'n' : $_->{no_page} ? 'b' : 'r' } calls()) }
sub await_calls { my ($pattern) = @_; return wait_until(60, sub { letters() =~ $pattern }) || die 'calls: ' . letters() }

$source->safe_psql('postgres', q{ALTER ROLE sidecar SET log_statement = 'all'});
note_cheap_pages($source);
bridge_to($node, 'postgres', $source);

# ------------------------------------------------------------------ the bookkeeping

owner(q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', subject => 'outbox.none.>')});
wait_for_query($node, 'postgres', q{SELECT progress ? 'queues' FROM outbox.bridge_source})
  or die 'no queue';
wait_bridge($node, 'postgres', 'saved') or die 'not saved';
start_traffic($source, 1, 0.1);
reads_cheaply($source, 'under light traffic', sub { });
mark();
my $highest = owner('SELECT max(n) FROM outbox.source_event');
await_calls(qr/(?:nb.*){3}n/);
ok(wait_for_query($source, 'shop', "SELECT coalesce(min(p) > $highest, true) FROM outbox.pending_positions(1) p"),
	'the source learns the outcomes');
my @calls = calls();
is(scalar(grep { $calls[$_]{no_page} && $calls[$_]{receipt}{id} == $calls[ $_ + 1 ]{receipt}{id} } 0 .. $#calls - 1), 0,
	'the bookkeeping gets an answer although the source seems quiet');
is_deeply([ grep { !$_->{is_cheap} && ($_->{configuration} || !$_->{source} || !$_->{sweep} || !$_->{queues}) } @calls ],
	[], 'a cheap page makes the sidecar forget nothing that a read has told it');
like(slurp_file($source->logfile, $offset), qr/execute outbox_next/, 'without a pooler the call is prepared');
is(owner('SELECT outbox.flush()'), 't', 'outbox.flush() succeeds');

# The call that is under way may still be a cheap one, and so may one that was chosen just before.
foreach my $command (qw(pause resume))
{
	mark();
	await_calls(qr/bn+$/);
	on("SELECT outbox.$command()");
	mark();
	wait_bridge($node, 'postgres', 'saved');
	my $kinds = join('', map { $_->{is_cheap} ? 'n' : $_->{configuration} ? 'c' : '' } calls());
	unlike($kinds, qr/nnn.*c/, "$command() does not wait for the bookkeeping");
}

# Beside large pages the sidecar makes reports that it does not send.
start_traffic($source, 120, 0.15);
mark();
await_calls(qr/(?:nb.*){2}n/);
stop_traffic($source);
ok(wait_finished($source), 'no outcome is lost with a report that was not sent');

# ------------------------------------------------------------------ constant reports

start_traffic($source, 1, 0.02);
owner(
	q{CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.11); RETURN NULL; END $$;
	CREATE TRIGGER slow AFTER INSERT ON outbox.source_receipt EXECUTE FUNCTION slow()});
on(q{ALTER FUNCTION outbox.bridge_report RENAME TO true_report;
	CREATE FUNCTION outbox.bridge_report(boolean, OUT report jsonb, OUT is_whole boolean) LANGUAGE sql
	AS $$ SELECT report || '{"more": true}', is_whole FROM outbox.true_report($1) $$});
mark();
await_calls(qr/(?:b.*){5}/);
unlike(letters(), qr/bb/, 'reports that cannot wait do not starve the events of a slow source');
on('DROP FUNCTION outbox.bridge_report; ALTER FUNCTION outbox.true_report RENAME TO bridge_report');

# The reads that take over must bring outcomes, although each is over only when the next report is due.
mark();
is(owner('SELECT outbox.flush()'), 't', 'outbox.flush() succeeds on a slow source');
owner('DROP FUNCTION slow CASCADE');

# ------------------------------------------------------------------ changes under a running sidecar

sub flows { return reads_cheaply($source, $_[0], sub { }) }

flows('before an update of the kit');
run_kit($source);
flows('after it');

# This is the moment after the commit of bridge(), before the worker is restarted. It may come during a call, or not.
on('ALTER TABLE outbox.bridge_source DISABLE TRIGGER outbox_changed');
foreach my $name (qw(first second third fourth))
{
	on("UPDATE outbox.bridge_source SET conninfo = conninfo || ' application_name=$name'");
	wait_for_query($source, 'shop', "SELECT count(*) > 0 FROM pg_stat_activity WHERE application_name = '$name'");
	flows("after the $name change of the connection string");
}
on('ALTER TABLE outbox.bridge_source ENABLE TRIGGER outbox_changed');
owner('BEGIN; DROP FUNCTION outbox.source_next;' . slurp_file(kit_file()) . 'COMMIT');
flows('after the function was created again');
is(errors(), '', 'none of this makes a call fail');

# A call can fail while the offer stands. Afterwards the reads make no further offer.
foreach my $change ('REVOKE ALL ON FUNCTION outbox.source_next FROM sidecar', 'DROP FUNCTION outbox.source_next')
{
	owner($change);
	mark();
	await_calls(qr/rrr/);
	mark();
	await_calls(qr/.{20}/);
	like(letters() . errors(), qr/\Ar+\z/, "after $change, reads go on without errors");
	run_kit($source);
	owner(q{SELECT outbox.grant_bridge('sidecar')});
	flows('when it is back');
}

# Each of these pages has a header, and then too little, another type, or a length beyond its end.
foreach my $rest ('', '00000010', '000000100000001700000000', '00000010000000147fffffff')
{
	mark();
	owner(sprintf(q{CREATE OR REPLACE FUNCTION outbox.source_next(
		shown_id bigint, shown_at timestamptz, given bigint, reserve bigint, most integer)
		RETURNS bytea LANGUAGE sql RETURN '\x%s%s'::bytea}, '00' x 25, $rest));
	ok(wait_until(60, sub { errors() =~ /unexpected format/ }), "a malformed page is refused ($rest)");
	run_kit($source);
	flows('with the right function');
}

stop_traffic($source);
ok(wait_finished($source), 'all events are finished');
stream_equals_source($nats, $source, 'in the end');

# ------------------------------------------------------------------ a crash of the source

my $write = sub { put($source, 1, 'crash') };

during_cheap_read($source, 'the source crashes', sub { $source->stop('immediate'); $source->start }, $write);
reads_cheaply($source, 'after the crash', $write);
ok(wait_finished($source), 'all events are finished');
stream_equals_source($nats, $source, 'after the crash');

mark();
ok(wait_until(60, sub { slurp_file($source->logfile, $offset) =~ /"stamp"/ }), 'an idle source is probed again');

# ------------------------------------------------------------------ the same events

on('DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
check_no_crash($source);
$source->stop;
$source = new_source('latin', initdb => [ '--encoding=LATIN1', '--locale=C' ]);
note_cheap_pages($source);
bridge_to($node, 'postgres', $source);

my $samples = q{
	SELECT outbox.enqueue('order', '1', 'json', jsonb_build_object('name', chr(233)),
		headers => jsonb_build_object('tenant', chr(252)), subject => 'outbox.chosen', priority => -3,
		occurred_at => '2026-01-02 03:04:05.678901+00', not_before => '2026-02-01+00', aggregate_version => 7,
		content_type => 'application/x+json', dataschema => 'urn:x');
	SELECT outbox.enqueue_text('order', '2', 'text' || chr(233), chr(233), occurred_at => '2026-01-01+00');
	SELECT outbox.enqueue_bytes('order', '3', 'bytes', '\x00ff0000', occurred_at => '2026-01-01+00');
	SELECT outbox.enqueue_bytes('order', '4', 'empty', '', occurred_at => '2026-01-01+00');};

# Returns the log's rows of the last samples that the source has.
sub samples_in_log
{
	my ($below) = @_;
	my $ids = owner("SELECT ARRAY(SELECT event_id FROM outbox.source_event WHERE n < $below ORDER BY n DESC LIMIT 4)");

	wait_for_query($node, 'postgres', "SELECT count(*) = 4 FROM outbox.log WHERE event_id = ANY ('$ids')");
	return on("SELECT to_jsonb(l) - '{position, event_id, created_at, agg_key, xid}'::text[] FROM outbox.log l
		WHERE event_id = ANY ('$ids') ORDER BY position");
}

owner("BEGIN; $samples SELECT outbox.enqueue_text('order', '5', 'large', repeat('x', 20000)); COMMIT");
my $ordinary = samples_in_log(5);
reads_cheaply($source, 'from a source in LATIN1', sub { owner("BEGIN; $samples COMMIT") });
is(samples_in_log((cheap_pages($source))[0] =~ /(\d+)\)\}/), $ordinary, 'both reads put the same rows into the log');

check_no_crash($_) foreach $node, $source;
done_testing();
