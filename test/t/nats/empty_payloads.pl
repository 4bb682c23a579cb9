# Since 3.14, libnats gives NULL for an empty payload. Subscriptions still handle such
# messages, and verify, which gets nothing but headers, still reads them.

use strict;
use warnings;

use Cwd qw(abs_path);
use FindBin;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = do {
	local $ENV{LD_PRELOAD} = join(' ', $ENV{LD_PRELOAD} // (), abs_path("$FindBin::RealBin/../../tools/build/newer_nats.so"));
	new_cluster('main', nats => $nats);
};

$node->safe_psql($db, q{
	CREATE TABLE effects (n serial, m outbox.message);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.effects (m) VALUES (m)';
	SELECT outbox.enqueue_bytes('order', '1', 'empty', ''), outbox.enqueue_bytes('order', '1', 'full', 'abc')});
ok(wait_published($node, $db), 'the events are published');
$nats->tool('publish', 'outbox.without_headers', '');

my (undef, $found, $error) = $node->psql($db, 'SELECT checked, missing, unverifiable FROM outbox.verify()');
is($found . $error, '2|0|0', 'verify finds them');

$node->safe_psql($db, q{SELECT outbox.subscribe('OUTBOX', 'app', 'public.handle')});
ok(wait_for_query($node, $db, q{SELECT (SELECT count(*) = 3 FROM effects) OR last_error LIKE '%libnats%' FROM outbox.subscriptions}), 'the subscription has seen the stream');
is($node->safe_psql($db, q{SELECT string_agg(format('%s:%s', (m).event_type, length((m).data)), ' ' ORDER BY (m).event_type) FROM effects}),
	'empty:0 full:3 :0', 'it handles empty messages, with headers and without');
check_no_crash($node);
done_testing();
