# OutboxCheapRead.pm
#
# A sidecar calls outbox.source_next() only while events flow, so a test with a few events would hardly meet it.
# This module makes them flow, and shows from the source's log which pages that function has served.
#
#   note_cheap_pages($source);
#   reads_cheaply($source, 'before the crash');
#   during_cheap_read($source, 'the crash', sub { $sidecar->stop('immediate') });

package OutboxCheapRead;

use strict;
use warnings;

use Exporter 'import';
use IPC::Run;
use OutboxPsql;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT = qw(note_cheap_pages cheap_pages reads_cheaply during_cheap_read start_traffic stop_traffic
  stream_equals_source);

my @writers;

# The trigger comes along into standbys and dumps. It waits while during_cheap_read() holds its lock.
sub note_cheap_pages
{
	my ($source) = @_;

	return source_sql(
		$source, 'owner', q{
		CREATE OR REPLACE FUNCTION public.note_cheap_page() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN
			WHILE NOT pg_try_advisory_xact_lock_shared(1) LOOP
				PERFORM pg_sleep(0.01);
			END LOOP;
			RAISE LOG 'cheap page: %', NEW.open;
			RETURN NULL;
		END $$;
		CREATE TRIGGER note_cheap_page AFTER INSERT ON outbox.source_receipt FOR EACH ROW
		WHEN (current_query() LIKE 'SELECT outbox.source_next(%') EXECUTE FUNCTION public.note_cheap_page()});
}

# Returns the numbers of each page since an offset of the log, as the text of a multirange.
sub cheap_pages
{
	my ($source, $offset) = @_;
	my @pages = slurp_file($source->logfile, $offset) =~ /LOG: +cheap page: (\S+)/g;

	return @pages;
}

# An erased event is read like any other, but enters neither the log nor the stream.
sub _write_erased_event
{
	my ($source) = @_;

	return source_sql(
		$source, 'owner', q{
		BEGIN;
		SELECT outbox.enqueue('filler', '1', 'filler', '{}');
		UPDATE outbox.source_event SET payload_kind = 'e' WHERE xid = pg_current_xact_id();
		COMMIT});
}

# One test: writes until a cheap page is served. $write gets the source; by default it writes an erased event.
sub reads_cheaply
{
	my ($source, $name, $write) = @_;
	my $offset = -s $source->logfile;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	$write //= \&_write_erased_event;
	return ok(wait_until(60, sub { $write->($source); scalar cheap_pages($source, $offset) }),
		"$name: the cheap read serves pages");
}

# One test: writes until a cheap read has taken its page, and holds it before its commit while $fault runs.
sub during_cheap_read
{
	my ($source, $name, $fault, $write) = @_;
	my $gate = OutboxPsql::session($source, user => 'owner', database => 'shop');
	my $is_held = q{SELECT count(*) FROM pg_stat_activity WHERE usename = 'sidecar' AND wait_event = 'PgSleep'};
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	$write //= \&_write_erased_event;
	$gate->start('SELECT pg_advisory_lock(1)');
	$gate->finish;
	ok(wait_until(60, sub { $write->($source); $source->safe_psql('postgres', $is_held) }),
		"$name: a cheap read is under way");
	$fault->();
	undef $gate;    # This ends its session, unless the fault has done so.
	return;
}

# Starts a writer, whose transactions have so many events and stay open for so many seconds. Several writers overlap.
sub start_traffic
{
	my ($source, $events, $seconds) = @_;
	my $writer = @writers;
	my $loop = qq{DO \$\$ BEGIN
		WHILE NOT (SELECT is_called FROM traffic_stop) LOOP
			PERFORM outbox.enqueue('order', '$writer.' || a % 5, 'traffic', '{}') FROM generate_series(1, $events) a;
			PERFORM pg_sleep($seconds);
			COMMIT;
		END LOOP; END \$\$};

	source_sql($source, 'owner', 'CREATE SEQUENCE traffic_stop; GRANT SELECT ON traffic_stop TO app') if !@writers;
	push @writers, IPC::Run::start([ 'psql', '-Xq', '-c', $loop, source_conninfo($source, 'app') ]);
	return;
}

sub stop_traffic
{
	my ($source) = @_;

	source_sql($source, 'owner', q{SELECT nextval('traffic_stop')});
	$_->finish or die 'a writer has failed' foreach splice(@writers);
	return source_sql($source, 'owner', 'DROP SEQUENCE traffic_stop');
}

# Two tests: the stream has the source's events and no others, each once and in its aggregate's order.
sub stream_equals_source
{
	my ($nats, $source, $name) = @_;
	my $query = q{SELECT aggregate_id, event_id FROM outbox.source_event WHERE payload_kind <> 'e' ORDER BY n};
	my @events = map { [ split(/\|/) ] } split(/\n/, source_sql($source, 'owner', $query));
	my @messages = $nats->dump('OUTBOX');
	my (%written, %found);
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	push @{ $written{ $_->[0] } }, $_->[1] foreach @events;
	push @{ $found{ attribute($_, 'subject') } }, $_->{msg_id} foreach @messages;
	is_deeply(\%found, \%written, "$name: the stream has each event once, in order");
	return is_deeply([ check_order($nats, 'OUTBOX', \@messages) ], [], "$name: ce-sequence rises");
}

1;
