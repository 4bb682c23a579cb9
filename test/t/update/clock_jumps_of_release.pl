# The jumps of the clock that release 1.1.0 has recorded still protect their rows after the update.
use strict;
use warnings;

use OutboxClock;
use OutboxRelease;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $decade = 10 * 365 * 86_400;
my $db = 'postgres';
my $install = release_install('1.1.0');

my $nats = OutboxNats->start;
local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = new_clock();
my $node = new_cluster('main', nats => $nats, install_path => $install->{path}, extra => 'autovacuum = off');
use_node($node, $db);

sub contents { return sql('SELECT (SELECT count(*) FROM outbox.events), (SELECT count(*) FROM outbox.inbox)') }

foreach my $shift (-$decade, $decade)
{
	set_clock($shift);
	sql(q{SELECT outbox.enqueue_text('order', '1', 'placed', 'x'), outbox.inbox_accept('consumer', gen_random_uuid())});
	wait_published($node, $db) or die 'the event is not published';
}
$node->stop;
set_clock(0);
install_current($install);
$node->start;
sql('ALTER EXTENSION outbox UPDATE');

sql(q{SELECT FROM outbox.purge(older_than => '1 day'); SELECT outbox.inbox_sweep(0, 100)});
is(contents(), '2|2', 'rows that are dated ten years off are kept');

sql(q{SET client_min_messages = error; SELECT outbox.inbox_configure('consumer', retention => '1 s')});
ok(wait_until(60, sub { sql(q{SELECT FROM outbox.purge(older_than => '1 s')}); contents() eq '0|0' }), 'they go when they are old enough');

check_no_crash($node);
done_testing();
