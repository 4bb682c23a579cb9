# The query of docs/read-models.md for "caught up" becomes true under steady traffic, and never before the handler
# has had all earlier messages.

use strict;
use warnings;

use OutboxDocs;
use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', extra => "jit = off\nmax_worker_processes = 12\noutbox.workers = 0");
my ($documented) = grep { /caught_up/ } map { $_->{text} } blocks('docs/read-models.md');
my $rebuild = q{BEGIN; SELECT outbox.rewind_subscription('OUTBOX', 'totals'); TRUNCATE effects; COMMIT};

sub query_from_now
{
	my $now = sql('SELECT now()');

	return $documented =~ s/'\d{4}-[^']+'/'$now'/r;
}

# Polls the query while these subjects get new messages, and then looks for all that the streams had before.
sub catches_up
{
	my ($name, @traffic) = @_;
	my @last = map { $nats->info("OUTBOX_$_")->{last_seq} } 0, 1;
	my $query = query_from_now();

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	ok(wait_until(60, sub { publish(@traffic) if @traffic; sql($query) eq 't' }), "$name: the query becomes true");
	return is(sql("SELECT count(*) FROM effects WHERE sequence <= CASE subject WHEN 's.0' THEN $last[0]
		ELSE $last[1] END"), $last[0] + $last[1], "$name: and all earlier messages are handled by then");
}

prepare_handler($node);
use_server($nats);
isnt(sql(query_from_now()), 't', 'a subscription that does not exist has not caught up');

# Each transaction is slow, as with a distant standby, so that the workers are never idle under traffic.
sql(q{
	CREATE FUNCTION handle_slowly(m outbox.message) RETURNS void LANGUAGE sql AS $$
		SELECT pg_sleep(0.2) WHERE NOT EXISTS (SELECT FROM effects WHERE xmin = pg_current_xact_id()::xid);
		SELECT handle(m);
	$$});
$nats->tool('create', "OUTBOX_$_", "s.$_") foreach 0, 1;
publish(('s.1') x 400);
sql(q{SELECT outbox.subscribe_partitions('OUTBOX', 'totals', 'public.handle_slowly', 2, batch_size => 20)});
catches_up('a new subscription with one empty partition');

sql($rebuild);
catches_up('a rewind under traffic', 's.0', 's.1');

publish(('s.0') x 400);
catches_up('a burst like that of a backfill, under traffic', 's.0', 's.1');

my $query = query_from_now();
sql(q{SELECT outbox.pause_subscription('OUTBOX_1', 'totals')});
ok(wait_for_query($node, 'postgres', $query =~ s/WHERE/WHERE stream = 'OUTBOX_0' AND/r), 'one partition catches up');
is(sql($query), 'f', 'which is not enough while the other one is paused');

check_no_crash($node);
done_testing();
