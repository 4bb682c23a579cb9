# outbox-replay refuses a database whose extension cannot check the replay, and reads all of it after the update.

use strict;
use warnings;

use OutboxHistory qw(replay_command);
use OutboxRelease;
use OutboxTest;
use Test::More;

my $install = release_install('1.8.0');
my $node = new_cluster('main', nats => OutboxNats->start, install_path => $install->{path});
my @log = ('--from-database', $node->connstr('postgres') . ' user=reader');

$node->safe_psql('postgres', q{
	CREATE ROLE reader LOGIN;
	SELECT outbox.grant_reader('reader');
	SELECT outbox.enqueue('order', i, 'placed', '{}') FROM generate_series(1, 3) i});
wait_published($node, 'postgres', 3) or die 'not published';

my ($remedy) = replay_command(@log) =~ /^2: .*(ALTER EXTENSION outbox UPDATE)/;

ok($remedy, 'a database that is not updated is refused');
update_node($node, $install, 'postgres');
like(replay_command(@log), qr/^0: .*^all +3 /ms, 'after the update, its reader needs no new grant');

check_no_crash($node);
done_testing();
