# outbox.erase() on a sidecar erases the events that its source has during the call, and no later ones.

use strict;
use warnings;

use IPC::Run;
use OutboxBridge;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $first = new_cluster('first', nats => $nats, extra => "outbox.cloudevents_source = '/our/shop'");
my $second = new_cluster('second', nats => $nats);
my $source = new_source('source');
my $WITH_DATA = q{SELECT string_agg(event_type, ' ' ORDER BY position) FROM outbox.events WHERE payload IS NOT NULL};

sub owner { return source_sql($source, 'owner', $_[0]) }
sub kept { return owner(q{SELECT string_agg(event_type, ' ' ORDER BY n) FROM outbox.source_event WHERE payload <> ''}) }

sub stream
{
	return join(' ', map { attribute($_, 'type') } $nats->dump($_[0]));
}

# The places that are not clean afterwards.
sub unclean
{
	return qq{SELECT string_agg(place, ', ' ORDER BY place COLLATE "C") FROM outbox.erase('order', '$_[0]')
		WHERE remaining IS DISTINCT FROM 0 AND place <> 'NATS files'};
}

sub leave_open
{
	return owner("BEGIN; SELECT outbox.enqueue('order', '$_[0]', 'open', '{}'); PREPARE TRANSACTION 'open'");
}

owner(q{ALTER DATABASE shop SET default_transaction_isolation = 'repeatable read'});
$source->safe_psql('postgres', "ALTER ROLE $_ SET default_transaction_isolation = 'read committed'")
  foreach qw(owner app);
$first->safe_psql('postgres', q{SELECT outbox.route('order', 'ORDERS')});
put($source, 'ann', 'first', q{, headers => '{"Name": "Ann"}'});
put($source, 'bob', 'kept', q{, headers => '{"Name": "Bob"}'});
bridge_to($first, 'postgres', $source);
wait_finished($source) or die 'not published';
$first->safe_psql('postgres', q{SELECT outbox.replay(target_stream => 'COPY', target_prefix => 'copy')});
wait_until(60, sub { (($nats->info('COPY') // {})->{messages} // 0) == 2 }) or die 'not replayed';
$first->safe_psql('postgres', q{SELECT outbox.unroute('order'), outbox.pause()});
put($source, 'ann', 'pending');
wait_logged($first, 'postgres', 'first kept pending') or die 'not read';
owner('ANALYZE outbox.source_event');
$first->stop;

bridge_to($second, 'postgres', $source);
is($second->safe_psql('postgres', unclean('ann')), '', 'a new sidecar erases everywhere');
is(stream($_), 'kept', "also in $_, which only its predecessor has used") foreach qw(ORDERS COPY);
is(kept(), 'kept', 'the source has only the data of the other aggregate');
is(owner(q{SELECT string_agg(headers->>'Name', ' ') FROM outbox.source_event}), 'Bob', 'and only its headers');
is(owner(q{SELECT attname FROM pg_stats WHERE tablename = 'source_event' AND attname IN ('n', 'headers', 'payload')}),
	'n', 'and no samples');
$second->safe_psql('postgres', 'SELECT outbox.resume()');

$first->start;
ok(wait_for_query($first, 'postgres', $WITH_DATA, expected => 'kept'), 'the former sidecar erases its log');
like(($first->psql('postgres', "SELECT outbox.$_"))[2], qr/is a spare/, "a spare refuses $_")
  foreach q{erase('order', 'bob')}, 'verify(repair => true)', 'pause()', 'resume()';
$first->stop;

is($second->safe_psql('postgres', 'SELECT outbox.event_source(), outbox.has_own_source()'), '/our/shop|f',
	'an inherited ce-source is no proof, because a copy of the source inherits it too');

leave_open('cy');
my $call = IPC::Run::start([ 'psql', '-XAtq', '-d', $second->connstr('postgres'), '-c', unclean('cy') ],
	'>', \my $result);
ok(wait_for_query($source, 'shop',
		q{SELECT count(*) = 1 FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'}),
	'a call waits for a transaction on the source');
owner(q{COMMIT PREPARED 'open'});
$call->finish;
is_deeply([ $result, kept(), stream('OUTBOX') ], [ "\n", 'kept', '' ], 'and erases its event');

leave_open('dan');
like($second->safe_psql('postgres', unclean('dan')), qr/source/, 'a transaction that stays open is reported');
owner(q{ROLLBACK PREPARED 'open'});

# More events than one call of the source empties, most of them unread.
$second->safe_psql('postgres', 'ALTER SYSTEM SET outbox.max_pending = 5; SELECT outbox.pause()');
$second->restart;
owner(q{SELECT count(outbox.enqueue('order', 'eve', 'many', '{}')) FROM generate_series(1, 2100)});
owner(q{CREATE FUNCTION small() RETURNS trigger LANGUAGE plpgsql
	AS $$ BEGIN ASSERT (SELECT count(*) FROM changed) <= 2000; RETURN NULL; END $$;
	CREATE TRIGGER small AFTER UPDATE ON outbox.source_event
	REFERENCING NEW TABLE AS changed EXECUTE FUNCTION small()});
is_deeply([ $second->safe_psql('postgres', unclean('eve')), kept() ], [ '', 'kept' ], 'unread events are erased');
$second->safe_psql('postgres', 'ALTER SYSTEM RESET outbox.max_pending; SELECT pg_reload_conf(), outbox.resume()');

# The source goes back to before an erasure. Its next event has a number and a time that an erased one could have had.
put($source, 'fay', 'restored');
wait_finished($source) or die 'not published';
my $data = $source->data_dir;
$source->stop;
system('cp', '-a', $data, "$data.copy") == 0 or die 'cp';
$source->start;
put($source, 'fay', 'forgotten');
wait_finished($source) or die 'not published';
is($second->safe_psql('postgres', unclean('fay')), '', 'an erasure after a backup');
$_->stop foreach $second, $source;
rename($data, "$data.old") and rename("$data.copy", $data) or die "rename: $!";
$source->start;
put($source, 'fay', 'later');
owner(q{UPDATE outbox.source_event SET created_at = now() - interval '2 min' WHERE event_type = 'later'});
$second->start;
ok(wait_finished($source), 'the restored source is read');
is(stream('OUTBOX'), 'later', 'its new event is published, and the erased one is not');

$second->safe_psql('postgres', 'SELECT outbox.unbridge()');
like($second->safe_psql('postgres', unclean('fay')), qr/source/, 'without a bridge the source is reported');
put($source, 'fay', 'then');
bridge_to($second, 'postgres', $source);
ok(wait_until(60, sub { kept() eq 'kept then' }), 'the next bridge erases there what the log had');

check_no_crash($_) foreach $first, $second;
done_testing();
