# outbox.verify() counts exactly what a stream has lost, repairs exactly that, and then finds it.

use strict;
use warnings;

use OutboxSql;
use OutboxStreams qw(ask make_stream $QUICK_RETRIES);
use OutboxTest;
use OutboxVerify qw(publish counts_are ids_of server_programs delete_messages store_again);
use Test::More;

my ($nats, $node);

sub deleted_messages
{
	counts_are($node, '', 'OUTBOX', 'an empty log has nothing to check');
	publish($node, 'order', 2500);
	counts_are($node, '', 'OUTBOX checked=2500', 'all events are there');

	my @lost = ($nats->dump('OUTBOX'))[ 0, 1, 700, 2047, 2499 ];
	my @ids = sort map { $_->{msg_id} } @lost;
	my $position = 0 + $lost[2]{headers}{'ce-sequence'};

	delete_messages($nats, 'OUTBOX', map { $_->{seq} } @lost);
	counts_are($node, '', 'OUTBOX checked=2500 missing=5', 'deleted messages are missing, also the first and the last');
	is_deeply(ids_of($node, 'missing'), \@ids, 'the view names them');
	counts_are($node, "from_position => $position, to_position => $position", 'OUTBOX checked=1 missing=1', 'a range of positions includes its ends');
	is($nats->info('OUTBOX')->{last_seq}, 2500, 'without repair, nothing is sent');

	counts_are($node, 'repair => true', 'OUTBOX checked=2500 missing=5 repaired=5', 'they are repaired, within the duplicate window');
	is(sql('SELECT count(*) FROM outbox.verify_findings WHERE repaired'), 5, 'the view says so');

	my %copy = map { $_->{headers}{'ce-id'} => $_ } grep { $_->{seq} > 2500 } $nats->dump('OUTBOX');

	is($nats->info('OUTBOX')->{last_seq}, 2505, 'no other event was sent');
	is_deeply([ map { @{ $copy{ $_->{msg_id} } }{qw(subject payload)} } @lost ], [ map { @$_{qw(subject payload)} } @lost ], 'each has its id, subject and payload');
	counts_are($node, 'repair => true', 'OUTBOX checked=2500', 'the next run finds them, and not out of order');
	is(sql('SELECT replayed, last_position, last_sequence, finished_at >= started_at FROM outbox.verify_runs ORDER BY started_at DESC LIMIT 1'),
		'5|2500|2505|t', 'the run is on record');
	is_deeply([ grep { /^outbox_verify/ } @{ ask($nats, 'CONSUMER.NAMES.OUTBOX')->{consumers} } ], [], 'no consumer stays behind');
	return;
}

sub purge
{
	$nats->tool('purge', 'OUTBOX');
	counts_are($node, 'repair => true', 'OUTBOX checked=2500 missing=2500 repaired=2500', 'a purge is repaired');
	is(sql('SELECT count(*), min(position), max(position) FROM outbox.verify_findings'), '1000|1|1000', 'the view is bounded');
	is_deeply([ check_order($nats, 'OUTBOX') ], [], 'each aggregate is in order');
	counts_are($node, '', 'OUTBOX checked=2500', 'and nothing is missing');
	return;
}

sub range_of_time
{
	my $since = sql('SELECT clock_timestamp()');

	publish($node, 'order', 40);
	counts_are($node, "to_time => '$since'", 'OUTBOX checked=2500', 'a range of time leaves out later events');
	counts_are($node, "from_time => '$since'", 'OUTBOX checked=40', 'or earlier ones');
	return;
}

sub strangers_and_disorder
{
	my $from = 'from_position => ' . sql('SELECT max(position) + 1 FROM outbox.events');
	my $given = "event_id => '01932c07-20a0-7000-8000-000000000001'";
	my $before = $nats->info('OUTBOX')->{last_seq};

	make_stream($nats, 'OUTBOX', %{ ask($nats, 'STREAM.INFO.OUTBOX')->{config} }, verb => 'UPDATE', duplicate_window => 100_000_000);
	sql('CREATE DATABASE other');
	$node->safe_psql('other', 'CREATE EXTENSION outbox');
	foreach my $id ('none', 'x:01932c07-20a0-7000-8000-000000000001', '01932c07-20a0-7000-8000-00000000000f')
	{
		publish($node, 'mixed', 4, aggregates => 1);
		publish($node, 'mixed', 5, db => 'other');
		$nats->tool('publish', $id eq 'none' ? () : ('-H', "Nats-Msg-Id=$id"), 'outbox.stranger', 'text');
	}
	counts_are($node, $from, 'OUTBOX checked=12', 'messages of other producers and databases count for nothing');
	is($node->safe_psql('other', 'SELECT * FROM outbox.verify()'), 'OUTBOX|15|0|0|0|0|0|0', 'nor in the other database');

	my @own = grep { $_->{seq} > $before && $_->{headers}{'ce-source'} eq '/outbox/postgres' } $nats->dump('OUTBOX', 'outbox.mixed.>');

	store_again($nats, 'OUTBOX', $_) foreach @own[ 1, 1, 5 ];
	counts_are($node, $from, 'OUTBOX checked=12 duplicated=2', 'duplicates beyond the window are counted by event');
	delete_messages($nats, 'OUTBOX', $own[5]{seq});
	counts_are($node, "$from, repair => true", 'OUTBOX checked=12 duplicated=1 out_of_order=1', 'an event after its successors is out of order, and needs no repair');
	is_deeply([ map { @{ ids_of($node, $_) } } qw(duplicated out_of_order) ], [ map { $_->{msg_id} } @own[ 1, 5 ] ], 'the view names both');

	publish($node, 'same', 1, db => 'other', more => $given);
	publish($node, 'same', 1, more => $given);
	delete_messages($nats, 'OUTBOX', map { $_->{seq} } grep { $_->{headers}{'ce-source'} eq '/outbox/postgres' } $nats->dump('OUTBOX', 'outbox.same.>'));
	counts_are($node, $from, 'OUTBOX checked=13 missing=1 duplicated=1 out_of_order=1', 'an event of another database with the same id is no copy');
	return;
}

my $round = 0;
foreach my $program (server_programs())
{
	note('nats-server: ' . ($program // 'that of PATH'));
	$nats = OutboxNats->start(program => $program);
	$node = new_cluster('node' . ++$round, nats => $nats, extra => "$QUICK_RETRIES\noutbox.connect_timeout = 20s");
	use_node($node);
	deleted_messages();
	purge() if !defined $program;
	range_of_time();
	strangers_and_disorder();
	check_no_crash($node);
	$node->stop;
	$nats->stop;
}
done_testing();
