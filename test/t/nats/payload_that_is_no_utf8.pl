# A structured event needs a payload in UTF-8. The error for one that isn't, which monitors read, quotes none of its bytes.

use strict;
use warnings;

use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, create_extension => 0, extra => 'outbox.envelope = structured');

$node->safe_psql('postgres', q{CREATE DATABASE ascii ENCODING 'SQL_ASCII' LC_COLLATE 'C' LC_CTYPE 'C' TEMPLATE template0});
$node->safe_psql('ascii', q{
	CREATE EXTENSION outbox;
	SELECT outbox.enqueue_text('t', '1', 'e', convert_from('\xe9', 'SQL_ASCII') || 'AB', content_type => 'text/plain')});
ok(wait_for_query($node, 'ascii', 'SELECT EXISTS (TABLE outbox.dead_letters)'), 'the event becomes a dead letter');

my $error = $node->safe_psql('ascii', 'SET ROLE pg_monitor; SELECT last_error FROM outbox.dead_letters');
like($error, qr/UTF-?8/, 'a monitor learns the cause');
unlike($error, qr/0x41|AB/, '... and nothing of the payload');

done_testing();
