# When the source offers outbox.source_next(), when that declines, and what it records. The test is the sidecar here.

use strict;
use warnings;

use JSON::PP;
use OutboxPsql;
use OutboxSource;
use OutboxTest;
use Test::More;

my $source = new_source('source', allows_streaming => 1, extra => "listen_addresses = '127.0.0.1'");
my %asked = (protocol => 2, rows => 10, bytes => 100_000, keep => 3600, position => 0, queues => 0, claim => 2,
	sidecar => '00000000-0000-0000-0000-000000000001', name => 'test', more => JSON::PP::true, given => '{0,0}',
	version => kit_version());
my $latest = 'FROM outbox.source_receipt r ORDER BY id DESC LIMIT 1';

sub owner { return source_sql($source, 'owner', $_[0]) }
sub read_call { return sprintf(q{outbox.source_read('%s')}, encode_json({ %asked, @_ })) }

sub enqueue
{
	my ($count, $bytes) = @_;

	return sprintf(q{DO $$ BEGIN PERFORM outbox.enqueue_text('order', gen_random_uuid()::text, 'e', repeat('x', %d))
		FROM generate_series(1, %d); END $$;}, $bytes // 1, $count);
}

sub next_call
{
	my (%given) = @_;
	my %shown = (%{ $asked{receipt} }, number => $asked{given} =~ /(\d+)\}/, %given);

	return "outbox.source_next($shown{id}, '$shown{at}', $shown{number}, $asked{position} + 1010, 10)";
}

# Makes an ordinary read, and takes its page. Returns the answer.
sub read_page
{
	my ($first, @events) = split(/\n/, source_sql($source, 'sidecar', 'SELECT answer FROM ' . read_call(@_)));
	my $answer = decode_json($first);

	@asked{qw(receipt sweep)} = @$answer{qw(receipt sweep)};
	delete $asked{sweep} if !$asked{sweep};
	$asked{given} = '{' . $events[-1] =~ s/,"".*//r . '}' if @events;
	$asked{position} += @events;
	return $answer;
}

# Afterwards the sweep seems to have just run, however slow the machine is.
sub catch_up
{
	wait_until(60, sub { my $answer = read_page(); !$answer->{more} && !$answer->{has_page} }) or die 'always more';
	$asked{sweep}{receipt} = $asked{receipt}{id};
	return;
}

# The rest run a call after some statements, and roll both back.
sub outcome
{
	my ($statements, %given) = @_;

	return owner(sprintf(q{BEGIN; %s; SELECT CASE WHEN p = '' THEN 'declined' WHEN p IS NULL THEN 'empty' ELSE 'page' END
		FROM %s p; ROLLBACK}, $statements, next_call(%given)));
}

sub is_offered
{
	my ($statements, %keys) = @_;

	return $source->safe_psql('shop', sprintf(q{BEGIN; %s; SELECT answer::jsonb ? 'next' FROM %s LIMIT 1; ROLLBACK},
		$statements, read_call(%keys)));
}

# A snapshot depends on the transaction that takes it, so the events that the cursor has passed stand for it.
sub record_after
{
	my ($call) = @_;

	return owner(qq{BEGIN; SELECT count(*) > 0 FROM $call;
		SELECT to_jsonb(r) - '{xid, at, seen, upto}'::text[], xmin = xid::xid, upto IS NULL,
		       ARRAY(SELECT n FROM outbox.source_event e WHERE outbox.source_was_read(r, e.n, e.xid) ORDER BY n)
		FROM outbox.source_receipt r ORDER BY id; ROLLBACK});
}

sub records_alike
{
	my ($name) = @_;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	$asked{sweep}{receipt} = $asked{receipt}{id};
	return is(outcome('') . record_after(next_call()), 'page' . record_after(read_call()),
		"$name: both reads make the same record");
}

# ------------------------------------------------------------------ the record

catch_up();
is(owner('BEGIN; SELECT ' . next_call() . ' IS NULL; SELECT pg_current_xact_id_if_assigned() IS NULL; COMMIT'), "t\nt",
	'an empty poll writes nothing');
owner('BEGIN;' . enqueue(2) . q{PREPARE TRANSACTION 'late';} . enqueue(3));
records_alike('beside an open transaction');
read_page();
owner(q{COMMIT PREPARED 'late';} . enqueue(1));
records_alike('after its commit');
read_page();

owner(enqueue(25));
is(outcome(''), 'declined', 'the start of a backlog is left to the ordinary read');
read_page() until $asked{position} == 16;
owner(enqueue(1));
records_alike('within a backlog');
is(outcome(q{UPDATE outbox.source_event SET payload = repeat('x', 20000)::bytea WHERE n = 20}), 'declined',
	'so is a large event there');
read_page();
records_alike('at its end');
catch_up();

# ------------------------------------------------------------------ declines

my $change = 'UPDATE outbox.source_receipt SET xid = pg_current_xact_id(),';

owner(enqueue(1));
is(outcome("$change claim = 2"), 'page', 'the holder gets a page');
is(outcome('', id => 1), 'declined', 'a caller with an earlier receipt does not');
is(outcome('', at => '2020-01-01'), 'declined', 'nor one whose receipt a failover has replaced');
is(outcome("$change claim = 1"), 'declined', 'nor one that cannot publish');
is(outcome('UPDATE outbox.source_receipt SET id = id'), 'declined', 'nor one whose receipt came with a dump');
is(outcome("$change mended = 0"), 'declined', 'nor one whose cursor is being translated');
is(outcome('SET TRANSACTION ISOLATION LEVEL REPEATABLE READ'), 'declined', 'nor one above READ COMMITTED');
owner(enqueue(1, 20_000));
is(outcome(''), 'declined', 'a large event is left to the ordinary read');
read_page(bytes => 1);
owner(enqueue(1));
is(outcome(''), 'declined', 'so is the rest of a page that was cut short');

# ------------------------------------------------------------------ the offer

$asked{sweep}{receipt} = $asked{receipt}{id};
is(is_offered('SET ROLE sidecar'), 'f', 'a read that repeats events makes no offer');
catch_up();
is(is_offered('SET ROLE sidecar'), 't', 'the next one does');
is(is_offered('SET TRANSACTION ISOLATION LEVEL REPEATABLE READ'), 'f', 'but not above READ COMMITTED');
is(is_offered('REVOKE ALL ON FUNCTION outbox.source_next FROM sidecar; SET ROLE sidecar'), 'f',
	'nor to a role that may only call outbox.source_read()');
is(is_offered('', sweep => { %{ $asked{sweep} }, full => JSON::PP::true }), 'f', 'nor while much is left to trim');
is(is_offered('', sidecar => '00000000-0000-0000-0000-000000000002'), 'f', 'nor to a spare');

# ------------------------------------------------------------------ the commit

owner(enqueue(1, 10_000));
cmp_ok(
	$source->safe_psql('shop', 'BEGIN; SELECT FROM ' . next_call() . '; SHOW tcp_user_timeout; ROLLBACK',
		connstr => 'host=127.0.0.1 dbname=shop user=sidecar port=' . $source->port),
	'>', 0, 'the source ends a call whose page nobody receives');
owner('ALTER DATABASE shop SET synchronous_commit = off');

sub name_standby
{
	my ($name) = @_;

	$source->safe_psql('shop', "ALTER SYSTEM SET synchronous_standby_names = '$name'; SELECT pg_reload_conf()");
	wait_for_query($source, 'shop', 'SHOW synchronous_standby_names', expected => $name) or die 'no reload';
	# Commits wait only when the checkpointer has read the setting.
	return $source->safe_psql('shop', 'CHECKPOINT');
}

sub begin_in_session
{
	my ($role, $statement) = @_;
	my $session = OutboxPsql::session($source, user => $role, database => 'shop');

	$session->start($statement);
	return $session;
}

# The ordinary read looks for outbox.flush() only if it has outcomes, and does not insist.
foreach my $kind (qw(cheap ordinary))
{
	name_standby('away');
	owner(enqueue(1));
	my $call = $kind eq 'cheap' ? next_call() : read_call(more => JSON::PP::false, outcomes => []);
	my $reader = begin_in_session('sidecar', "SELECT FROM $call");
	my $locks = q{SELECT string_agg(mode, ' ') FROM pg_locks WHERE locktype = 'advisory'};

	ok(wait_for_query($source, 'shop', q{SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'}),
		"the $kind read waits for a synchronous standby, even if the writer has not");
	is(owner("BEGIN; SELECT outbox.flush('0'); $locks; COMMIT"), "f\nShareLock", 'outbox.flush() gets its lock meanwhile');
	name_standby('');
	$reader->finish;
	catch_up();
}

owner(enqueue(1));
my $flush = begin_in_session('owner', q{BEGIN; SELECT outbox.flush('0')});
$flush->finish;
is(outcome(''), 'declined', 'while it has that lock, the cheap read leaves the work to one with outcomes');

check_no_crash($source);
done_testing();
