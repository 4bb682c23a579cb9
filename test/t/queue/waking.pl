# outbox.listen(), and the notifications of new messages.
use strict;
use warnings;

use OutboxListener;
use OutboxQueue;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = queue_server(nats => $nats, allows_streaming => 1, 
	extra => "listen_addresses = '127.0.0.1'\nmax_prepared_transactions = 0");

sub session { my ($user) = @_; return OutboxListener->new(port => $node->port, user => $user // 'app') }

prepare_queue($node);
sql('ALTER ROLE app LOGIN');
enqueue('first/1');
new_queue();
stored(1);
my $listener = session();
my $channel = $listener->listen_to('billing');
enqueue('a/1');
ok(wait_until(30, sub { $listener->heard eq $channel }), 'a listener hears of a message from the stream');
put('b/1');
is($listener->heard, $channel, 'and of one from put_message()');

done_testing();
