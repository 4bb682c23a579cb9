# What receive_many() and take_many() promise, also beside the other calls. histories.pl draws their races.
use strict;
use warnings;

use List::Util qw(any pairs);
use OutboxDocs qw(blocks);
use OutboxQueue;
use OutboxTest;
use Test::More;

my $node = queue_server(extra => 'outbox.workers = 0');

sub state_of
{
	my ($script) = @_;

	return (error_of("\\set VERBOSITY sqlstate\nSET ROLE app;\n$script") =~ /ERROR: +(\w+)/)[0];
}

# Returns the names of the messages, as receive() does.
sub receive_many
{
	my ($size) = @_;

	return app(
		q{SELECT string_agg(concat(aggregate_id, '/', event_type, '#' || nullif(attempt, 1)), ' ')}
		  . "FROM outbox.receive_many('billing', @{[ $size // 100 ]}, '1 hour')");
}

sub take_many
{
	my @names = @_;

	return "SELECT outbox.take_many('billing', ARRAY[@{[ join(', ', map { id_of($_) } @names) ]}]);";
}

# Gives back the first attempts of these messages in one statement. Each name is followed by its error.
sub give_back_many
{
	my @pairs = @_;
	my @calls = map { "outbox.give_back('billing', id_of('$_->[0]'), 1, $_->[1], '0')" } pairs(@pairs);

	return app('SET client_min_messages = error; SELECT ' . join(' AND ', @calls));
}

sub end_leases
{
	return sql('UPDATE outbox.queued_message SET due_at = clock_timestamp() WHERE leased AND due_at IS NOT NULL');
}

# The leases lapse, and so does their extra second.
sub lose_handlers
{
	end_leases();
	receive_many() eq '' or die 'a lapsed lease has got no extra second';
	return end_leases();
}

# Takes batch after batch until one call finds none, and returns them.
sub batches
{
	my @batches;

	while (my $batch = receive_many())
	{
		app(take_many(map { s/#.*//r } split(' ', $batch)));
		push @batches, $batch;
	}
	return join(', ', @batches);
}

sub listed
{
	my ($view) = @_;

	return app(qq{SELECT string_agg(concat_ws(':', aggregate_id || '/' || event_type, attempts, last_error), ', '
		ORDER BY id) FROM outbox.own_${view}_messages});
}

sub park { my ($name) = @_; return app("SELECT outbox.park_message('billing', id_of('$name'))") }

prepare_queue($node);

# ---------------------------------------------------------- order, and once

new_queue();
put(qw(a/1 a/2 b/1 a/3 b/2 a/4 b/3));
is(state_of(take_many('a/1')), 'OBQ01', 'a message that was not received cannot be taken');
is(receive_many(6), 'a/1 b/1 a/2 a/3 a/4 b/2', 'later messages fill a batch, in the order of their aggregates');
is(receive_many() . receive(), '', 'no other handler gets a message of these aggregates');
is(state_of(take('a/2')), 'OBQ01', 'take() does not overtake an earlier message');
is(state_of(take_many(qw(b/1 a/2 a/3))), 'OBQ01', 'nor does take_many()');
is(state_of(take_many(qw(a/1 a/3))), 'OBQ01', 'it leaves no gap');
is(state_of(take_many(qw(b/1 b/2 b/3))), 'OBQ01', 'and does not go beyond the batch');
app(take_many(qw(a/2 b/1 a/1)));
is(receive_many() . receive(), '', 'when a part is taken, the rest keeps its lease');
is(state_of(take_many(qw(a/2 a/3))), 'OBQ01', 'a message is taken once');
app(take('a/3'));
is(receive(), '', 'take() also passes the lease on');
app(take_many(qw(a/4 b/2)));
is(drain(), 'b/3', 'what was not in the batch follows it');

my $locker = $node->background_psql('postgres');
put(qw(c/1 c/2 c/3 c/4 d/1 d/2));
$locker->query_safe(q{BEGIN; SELECT FROM outbox.queued_message WHERE event_id = id_of('c/3') FOR SHARE});
is(receive_many(), 'c/1 d/1 c/2 d/2', 'a batch does not wait for a locked message, and does not pass it');
$locker->quit;

# Each message has 2 MB that compress well: one as payload and one as data.
new_queue();
app(q{SELECT count(outbox.put_message('billing', 'order', (i % 3)::text, 'big', to_jsonb(repeat('x', 1024 * 1024))))
	FROM generate_series(1, 12) i});
is(app(q{SELECT count(*) FROM outbox.receive_many('billing')}), 8, 'a whole batch ends at 16 MB');

# ---------------------------------------------------------- wrong arguments

new_queue();
put(qw(a/1 a/2));
is(state_of(q{BEGIN; SELECT FROM outbox.receive_many('billing');} . take_many('a/1')), '25000',
	'a batch is not taken in the transaction that receives it');
receive_many();
foreach my $case (
	[ q{receive_many(NULL)}, '22004' ],
	[ q{receive_many('none')}, '42704' ],
	(map { [ "receive_many('billing', $_)", '22023' ] } 0, 1001, 'NULL', '1, NULL', q{1, '-1 s'}, q{1, '2 days'}),
	[ q{take_many(NULL, ARRAY[id_of('a/1')])}, '22004' ],
	[ q{take_many('none', ARRAY[id_of('a/1')])}, '42704' ],
	(map { [ "take_many('billing', $_)", '22004' ] } 'NULL', q{ARRAY[id_of('a/1'), NULL]}),
	(map { [ "take_many('billing', $_)", '22023' ] } q{'{}'}, q{ARRAY[[id_of('a/1')], [id_of('a/2')]]},
		q{ARRAY[id_of('a/1'), id_of('a/1')]}))
{
	is(state_of("SELECT outbox.$case->[0]"), $case->[1], "$case->[0] is refused");
}
sql(q{CREATE ROLE other; SELECT outbox.grant_consumer('other')});
like(error_of("SET ROLE other; $_"), qr/belongs to another role/, "another consumer is refused: $_")
  foreach q{SELECT outbox.receive_many('billing')}, take_many('a/1');

# -------------------------------------------------------------- giving back

foreach my $order ('first', 'last')
{
	my $in_order = sub { my @pairs = @_; return map { @$_ } $order eq 'first' ? @pairs : reverse @pairs };

	new_queue('max_attempts => 2');
	put(qw(a/1 a/2 a/3));
	receive_many();
	is(give_back_many($in_order->(map { [ $_, 'NULL' ] } qw(a/1 a/2 a/3))), 't', "first message $order: all go back");
	is(receive_many(), 'a/1 a/2 a/3', 'without an error, that costs no attempt');
	give_back_many($in_order->([ 'a/1', q{'no stock'} ], [ 'a/2', 'NULL' ], [ 'a/3', 'NULL' ]));
	is(batches(), 'a/1#2, a/2 a/3', 'a guilty message comes alone, and the others follow as a batch');

	put(qw(b/1 b/2 b/3));
	receive_many();
	give_back_many($in_order->(map { [ $_, q{'timeout'} ] } qw(b/1 b/2 b/3)));
	is(listed('failing'), 'b/1:1:timeout', 'of a batch that has failed as a whole, only the first message is failing');
	is(state_of(take_many(qw(b/1 b/2))), 'OBQ01', 'what was given back cannot be taken');
	put(qw(b/4 b/5));
	is(batches(), 'b/1#2, b/2#2, b/3#2, b/4 b/5', 'its messages come alone, in order');

	put(qw(c/1 c/2 c/3));
	receive_many();
	is(join('', map { snooze($_, 1, '0') } $in_order->(map { [$_] } qw(c/1 c/2 c/3))), 'ttt', 'a batch is snoozed');
	is(app('SELECT event_type FROM outbox.own_failing_messages'), 1, 'only its first message is listed');
	is(batches(), 'c/1 c/2 c/3', 'and it returns whole');
}

new_queue('max_attempts => 1');
put(qw(a/1 a/2 a/3));
receive_many();
give_back_many('a/2' => q{'timeout'});
is(listed('parked') . receive_many(), '', 'a later message is neither parked nor due before its predecessor');
app(take('a/1'));
is(batches(), 'a/2#2, a/3#2', 'and comes when that is handled');

# ------------------------------------------------------------ lapsed leases

new_queue('max_attempts => 1');
put(qw(a/1 a/2 a/3 a/4));
receive_many();
lose_handlers();
is(batches(), 'a/1#2, a/2#2, a/3#2, a/4#2', 'after a crash the messages come alone, and wait for one lease only');

put(qw(b/1 b/2 b/3));
receive_many();
lose_handlers();
is(drain(), 'b/1 b/2 b/3', 'also for a handler of single messages');

put(qw(c/1 c/2 c/3));
receive_many();
end_leases();
receive_many();
app(take_many('c/1'));
end_leases();
is(receive_many(), '', 'the rest of a halved batch gets an extra second of its own');
is(state_of(take_many('c/2')), undef, 'in which its handler goes on');
lose_handlers();
is(receive_many(), 'c/3#2', 'after it, another handler gets the rest');
is(give_back_many('c/3' => 'NULL'), 'f', 'which the first one can no longer give back');

# Whoever gets b/2 crashes.
new_queue('max_attempts => 3');
put(qw(a/1 b/1 a/2 b/2 a/3 b/3));
my @handled;
foreach my $crash (1 .. 3)
{
	while (my @names = map { s/#.*//r } split(' ', receive_many()))
	{
		next if any { $_ eq 'b/2' } @names;
		app(take_many(@names));
		push @handled, @names;
	}
	lose_handlers();
}
is(join(' ', sort @handled), 'a/1 a/2 a/3 b/1', 'the neighbours of a message that ends its process are handled');
like(listed('parked'), qr{^b/2:3:[^,]*, b/3:0:[^,]*$}, 'only that one uses up its attempts');

# ------------------------------------------------------ parking and removal

my $waits = 'an earlier message of its aggregate has failed';

new_queue('max_attempts => 2');
put(qw(a/1 a/2 a/3));
receive_many();
put('a/4');
end_leases();
is(park('a/2') . park('a/1'), 'ft', 'of a lapsed batch, only a first message can be parked');
is(listed('parked'), "a/1:1:the handler has outlasted its lease, a/2:0:$waits, a/3:0:$waits, a/4:0:$waits",
	'the later ones are parked with it');
is(state_of(take_many('a/2')), 'OBQ01', 'and cannot be taken');
is(app(q{SELECT waiting, coalesce(lag > '0', false) FROM outbox.subscriptions}), '0|f', 'nor do they wait');
ok(wait_until(30, sub { receive() eq '' && sql('SELECT count(due_at) FROM outbox.queued_message') == 0 }),
	'what was stored behind them stops being due');
is(app(q{SELECT outbox.discard_parked('OUTBOX', 'billing', min(id)) FROM outbox.own_parked_messages}), 1,
	'the guilty message is discarded');
is(state_of(take_many('a/2')), 'OBQ01', 'the next one stays parked');
like(sql(q{SELECT remedy FROM outbox.health() WHERE reason = 'messages_parked'}), qr/^They only waited/,
	'health() does not blame it');
is(app(q{SELECT outbox.retry_parked('OUTBOX', 'billing')}) . listed('failing'), 3, 'it is retried, and is not failing');
is(batches(), 'a/2#2, a/3#2, a/4', 'the aggregate goes on at once');

# An erasure of bare events can remove a part of a batch. Only the extension can erase those.
foreach my $case ([ 'a/1', 'a/2#2, a/3#2, a/4' ], [ 'a/2', 'a/1#2, a/3#2, a/4' ])
{
	new_queue();
	put(qw(a/1 a/2 a/3));
	receive_many();
	put('a/4');
	sql("SELECT outbox.remove_queued(queue, order_key, ARRAY[id]) FROM outbox.queued_message "
		  . "WHERE event_id = id_of('$case->[0]')");
	is(state_of(take_many(qw(a/1 a/2 a/3))), 'OBQ01', "a batch that has lost $case->[0] cannot be taken");
	lose_handlers() if $case->[0] ne 'a/1';
	is(batches(), $case->[1], 'and the rest is not stranded');
}

put(qw(e/1 e/2 f/1 f/2));
receive_many();
is(app(q{SELECT waiting, lag > '0' FROM outbox.subscriptions}), '4|t', 'all messages of a leased batch wait');
is(app(q{SELECT outbox.erase_received('order', 'e')}), 2, 'an erasure removes leased messages');
is(state_of(take_many(qw(e/1 f/1 e/2 f/2))), 'OBQ01', 'so their batch cannot be taken');
is(state_of(take_many(qw(f/1 f/2))), undef, 'but its other messages can');

# ------------------------------------------------------- the loop of the manual

my ($loop) = grep { /CREATE PROCEDURE/ } map { $_->{text} } blocks('docs/reference/queues.md');

new_queue();
put(qw(a/1 b/1 a/2));
sql('CREATE TABLE deliveries (order_id text); GRANT ALL ON deliveries TO app;' . $loop =~ s/shipping/billing/gr);
app('CALL deliver()');
is(sql(q{SELECT string_agg(order_id, ' '), (SELECT count(*) FROM outbox.queued_message) FROM deliveries}), 'a b a|0',
	'the loop of the reference handles each message');

new_queue('max_attempts => 3');
put(qw(a/1 bad/1 a/2 bad/2));
sql(q{TRUNCATE deliveries; ALTER TABLE deliveries ADD CONSTRAINT is_good CHECK (order_id <> 'bad')});
is(error_of('SET ROLE app; CALL deliver()') =~ s/.*(?:WARNING|HINT).*\n?//gr, '', 'it outlasts a failure of its work');
wait_until(30, sub {
	error_of('SET ROLE app; CALL deliver()');
	return sql('SELECT count(*) FROM outbox.queued_message') == 2 && app('TABLE outbox.own_parked_messages') ne '';
});
is(sql(q{SELECT string_agg(order_id, ' ') FROM deliveries}), 'a a', 'it handles the sound messages of a failed batch');
like(app('SELECT aggregate_id, attempts, last_error FROM outbox.own_parked_messages ORDER BY id LIMIT 1'),
	qr/^bad\|3\|.*is_good/, 'and gives the guilty one back with its error');

check_no_crash($node);
done_testing();
