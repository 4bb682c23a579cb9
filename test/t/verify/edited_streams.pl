# After a restart, an edit and another restart, some versions of nats-server report another time of creation
# for a stream. That is no loss, even for an interest stream that shows neither a message nor a consumer.

use strict;
use warnings;

use OutboxLoss;
use OutboxStreams;
use OutboxTest;
use Test::More;

plan skip_all => 'it needs NATS_SERVER_2_10' unless $ENV{NATS_SERVER_2_10};

my $nats = OutboxNats->start(program => $ENV{NATS_SERVER_2_10});

make_stream($nats, 'OUTBOX', subjects => ['outbox.>'], retention => 'interest');
make_stream($nats, 'COPY', sources => [ { name => 'OUTBOX' } ]);
my $node = new_cluster('main', nats => $nats, extra => $QUICK_RETRIES);

watch_database($node, 'postgres');
create_roles();
events(20);
ok(wait_for_query($node, 'postgres', 'SELECT created_ns > 0 FROM outbox.stream_mark'), 'the relay knows the stream');
my $before = ask($nats, 'STREAM.INFO.OUTBOX');

$node->stop;
$nats->restart;
ask($nats, 'STREAM.UPDATE.OUTBOX', { %{ $before->{config} }, description => 'edited' });
$nats->restart;
my $after = ask($nats, 'STREAM.INFO.OUTBOX');

isnt($after->{created}, $before->{created}, 'the server reports another time of creation');
is($after->{state}{consumer_count}, 0, 'and does not count the sourcing stream as a consumer');
$node->start;
sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
ok(wait_published($node, 'postgres', undef, timeout => 15), 'publishing goes on');
is(losses(), '', 'no loss is reported');

$node->stop;
$nats->tool('delete', 'OUTBOX');
make_stream($nats, 'OUTBOX', subjects => ['outbox.>'], retention => 'interest');
$node->start;
alarmed('OUTBOX', 'had acknowledged sequence 21', 'the recorded sequence still shows a real loss');

check_no_crash($node);
done_testing();
