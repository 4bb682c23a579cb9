# A subscription leaves a NATS consumer alone while somebody else may need it, and says why it waits.

use strict;
use warnings;

use OutboxBridge qw(bridge_to);
use OutboxHealth;
use OutboxRivals;
use OutboxSource;
use OutboxSql;
use OutboxStreams qw(ask);
use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => "jit = off\noutbox.workers = 0");
my $nats;

prepare_handler($node);
create_health_waits($node, 'postgres');
create_rival($node, 'shadow');

sub waits { my ($db, $cause) = @_; return waits_for_consumer($node, $db, 'S', $cause) }

sub create_stream
{
	my ($retention) = @_;

	return $nats->api('STREAM.CREATE.S', qq({"name": "S", "subjects": ["s.>"], "retention": "$retention"}));
}

sub other_filter
{
	create_stream('workqueue');
	publish(('s.customer') x 20, ('s.order') x 11);
	create_outside($nats, 'S', filter_subject => 's.order');
	my $before = consumer_state($nats, 'S');

	subscribe('s.customer');
	ok(waits('postgres', 'belongs to another client'), 'a subscription waits for an outside consumer');
	reason('critical', 'consumer_in_use', 'belongs to another client');
	ok(never_within(2, sub { sql('SELECT state FROM outbox.subscriptions') eq 'active' }), 'even if that is quiet');
	is_deeply(consumer_state($nats, 'S'), $before, 'the consumer is untouched');
	is_deeply([ fetch_outside($nats, 'S', 100, ack => 1) ], [ 21 .. 31 ], 'its client gets all its messages');
	remedy('consumer_in_use', run => 1);
	ok(handled(20), 'after the remedy, the subscription gets all that the work queue has for it');
	return end_case();
}

sub several_filters
{
	create_stream('limits');
	create_outside($nats, 'S', filter_subjects => [qw(s.a s.b)]);
	subscribe();
	publish(qw(s.a s.b s.c));
	ok(waits('postgres', 'belongs to another client'), 'it waits for a consumer with a list of filters');
	remedy('consumer_in_use', run => 1);
	ok(handled(3), 'after the remedy, that list is not taken for no filter');
	return end_case();
}

sub same_filter
{
	create_stream('limits');
	publish(('s.a') x 5);
	create_outside($nats, 'S', ack_wait => 2_000_000_000);
	# A message that is left over would end the idle client's request.
	wait_until(30, sub {
		fetch_outside($nats, 'S', 5, ack => 1);
		return consumer_state($nats, 'S')->{ack_floor}{stream_seq} == 5;
	}) or die 'not acknowledged';
	my $client = request_outside($nats, 'S', '{"batch": 1}');

	wait_until(30, sub { ask($nats, 'CONSUMER.INFO.S.d')->{num_waiting} == 1 }) or die 'no request waits';
	sql(q{SELECT outbox.subscribe('S', 'd', 'public.handle', ack_wait => '2 s')});
	ok(waits('postgres', 'belongs to another client'), 'it waits for an idle client with the same filter');
	remedy('consumer_in_use', run => 1);
	shows(q{state = 'active'}, 'until the remedy');
	publish(('s.a') x 3);
	ok(handled(3), 'it continues where the client has stopped');
	is(sql('SELECT sum(duplicates) FROM outbox.subscriptions'), 0, 'and nothing comes twice');
	close($client);
	return end_case();
}

sub stays_waiting
{
	my ($db) = @_;

	return never_within(3, sub { sql_in($db, 'SELECT state FROM outbox.subscriptions') eq 'active' });
}

sub absent_client
{
	create_stream('limits');
	create_outside($nats, 'S', ack_wait => 1_000_000_000);
	publish(('s.a') x 20);
	sql(q{SELECT outbox.subscribe('S', 'd', 'public.handle', ack_wait => '1 s')});
	ok(stays_waiting('postgres'), 'a new subscription leaves a consumer with its own filter to a client that is away');
	is_deeply([ fetch_outside($nats, 'S', 100, ack => 1) ], [ 1 .. 20 ], 'that client gets all its messages');
	is(sql('SELECT count(*) FROM effects'), 0, 'and the handler none');
	$nats->api('CONSUMER.DELETE.S.d', '');
	ok(handled(20), 'once the consumer is deleted, the subscription reads the whole stream');
	return end_case();
}

sub absent_database
{
	begin_case('"retention": "workqueue"');
	pause();
	publish(('s.a') x 20);
	sql_in('shadow', q{SELECT outbox.subscribe('S', 'd', 'public.handle', ack_wait => '1 s')});
	ok(waits('shadow', 'belongs to another database'), 'a second database waits for one that is away');
	sql_in('shadow', q{SELECT outbox.rewind_subscription('S', 'd', partial => true)});
	ok(stays_waiting('shadow'), 'also after a rewind');
	sql(q{SELECT outbox.resume_subscription('S', 'd')});
	ok(handled(20), 'the first gets every message when it is back');
	sql_in('shadow', q{SELECT outbox.unsubscribe('S', 'd'); TRUNCATE effects});
	return end_case();
}

sub second_database
{
	my ($backlog) = @_;

	begin_case('"retention": "workqueue"');
	sql(q{UPDATE gate SET open_up_to = 0});
	publish(('s.a') x $backlog) if $backlog;
	sql_in('shadow', q{SELECT outbox.subscribe('S', 'd', 'public.handle', ack_wait => '1 h')});
	ok(waits('shadow', 'belongs to another database'), "a second database waits, with a backlog of $backlog");
	pause();
	$node->restart;
	publish(('s.a') x 40);
	ok(waits('shadow', 'belongs to another database'), 'also after a restart, while the first is paused');
	sql(q{UPDATE gate SET open_up_to = NULL; SELECT outbox.resume_subscription('S', 'd')});
	ok(handled($backlog + 40), 'the first database gets every message');
	is(sql_in('shadow', 'SELECT count(*) FROM effects'), 0, 'and the second none');
	sql_in('shadow', q{SELECT outbox.unsubscribe('S', 'd'); TRUNCATE effects});
	return end_case();
}

sub taking_turns
{
	my $take_over = q{SELECT outbox.take_over_consumer('S', 'd')};

	begin_case('"retention": "limits"');
	pause();
	sql_in('shadow', "BEGIN; SELECT outbox.subscribe('S', 'd', 'public.handle'); $take_over; COMMIT");
	publish(('s.a') x 10);
	ok(wait_for_query($node, 'shadow', 'SELECT count(*) = 10 FROM effects'), 'a second database takes over');
	sql(q{SELECT outbox.resume_subscription('S', 'd')});
	ok(waits('postgres', 'is in use by another database'), 'the first waits, although it has a position');
	# The second database would race for the name if it connected again at once.
	sql(q{ALTER DATABASE shadow SET outbox.retry_base_delay = '3 s';
		ALTER DATABASE shadow SET outbox.retry_max_delay = '3 s'});
	$node->restart;
	wait_for_query($node, 'shadow', q{SELECT state = 'active' FROM outbox.subscriptions}) or die 'not active';
	sql($take_over);
	ok(handled(10), 'it takes the consumer back, and continues at its own position');
	publish(('s.a') x 10);
	ok(waits('shadow', 'is in use by another database'), 'the second waits, because its call has counted once');
	ok(handled(20), 'the first gets the later messages');
	is(sql_in('shadow', 'SELECT count(*) FROM effects'), 10, 'and the second does not');
	sql_in('shadow', q{SELECT outbox.unsubscribe('S', 'd'); TRUNCATE effects; ALTER DATABASE shadow RESET ALL});
	return end_case();
}

foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || (), $ENV{OUTBOX_TEST_MATRIX} && $ENV{NATS_SERVER_2_10} || ())
{
	$nats->stop if $nats;
	$nats = OutboxNats->start(program => $program);
	use_server($nats);
	other_filter();
	several_filters() if $nats->minor_version >= 10;
	same_filter();
	second_database($_) foreach 0, 200;
	taking_turns();
}

absent_client();
absent_database();

my $subscribe = q{SELECT outbox.subscribe('S', 'd', 'public.handle', ack_wait => '2 s');};
my $source = new_source('source');

create_stream('limits');
sql($subscribe);
shows(q{position IS NOT NULL}, 'a database that is no sidecar has the consumer');
pause();
bridge_to($node, 'shadow', $source);
sql_in('shadow', $subscribe);
ok(waits('shadow', 'belongs to another database'), 'a sidecar does not take it for that of another sidecar');
sql_in('shadow', q{SELECT outbox.unsubscribe('S', 'd')});
end_case();

# A critical verdict would keep a spare from becoming ready. Neither sidecar knows its source when it subscribes.
create_stream('limits');
sql(sprintf(q{BEGIN; SELECT outbox.bridge('%s'); %s COMMIT}, source_conninfo($source), $subscribe));
shows(q{position IS NOT NULL}, 'a sidecar has the consumer');
sql_in('shadow', sprintf(q{BEGIN; SELECT outbox.unbridge(); SELECT outbox.bridge('%s'); %s COMMIT},
	source_conninfo($source), $subscribe));
create_health_waits($node, 'shadow');
reason('warning', 'subscription_standby', 'is in use by another database');
unlike(reasons(), qr/critical (?:consumer|subscription)/, 'on a sidecar, the wait is only a warning');
pause();
publish('s.a');
ok(wait_for_query($node, 'shadow', 'SELECT count(*) = 1 FROM effects'), 'it goes on when the other one has stopped');

check_no_crash($node);
done_testing();
