# The database of a release skips forgotten positions once it is updated, and an update alone skips none.

use strict;
use warnings;

use OutboxRelease;
use OutboxTest;
use Test::More;

my $install = release_install('1.1.0');
my $node = new_cluster('main', install_path => $install->{path}, extra => 'outbox.workers = 0');
my $update = 'ALTER EXTENSION outbox UPDATE;';
my $position = "SELECT outbox.enqueue('order', '1', 'placed', '{}') \\gset\nSELECT max(position) FROM outbox.events";

$node->safe_psql('postgres', 'CREATE DATABASE updated');
$node->safe_psql('updated', 'CREATE EXTENSION outbox');
$node->safe_psql($_, $position) foreach 'postgres', 'updated';
install_current($install);
$node->restart;
is($node->safe_psql('postgres', "$update $position"), 2, 'the update causes no jump');

$node->stop;
$node->set_standby_mode;
$node->start;
$node->promote;
wait_for_query($node, 'postgres', 'SELECT NOT pg_is_in_recovery()') or die;
cmp_ok($node->safe_psql('postgres', $position), '>', 1e9, 'an updated database jumps after a promotion');
my $highest = $node->safe_psql('updated', "$update $position");
cmp_ok($highest, '>', 1e9, 'so does one that is updated between the promotion and its first event');
is($node->safe_psql('updated', $position), $highest + 1, 'once');
$node->restart;
is($node->safe_psql('updated', $position), $highest + 2, 'and not again at a restart');

check_no_crash($node);
done_testing();
