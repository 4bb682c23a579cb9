# A restored or copied database gives no position that its original had, whatever the clock says.

use strict;
use warnings;

use OutboxClock;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $year = 365 * 86_400;
my $folder = PostgreSQL::Test::Utils::tempdir('copies');

local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = new_clock();
my $node = new_cluster('main', create_extension => 0, extra => "outbox.workers = 0\noutbox.allow_reset = on\noutbox.retention = -1\nautovacuum = off");
use_node($node);
my $enqueue = q{SELECT outbox.enqueue('order', '1', 'placed', '{}')};
my $position = "$enqueue AS id \\gset\nSELECT outbox.position_of(:'id');";
my $arm = "SELECT outbox.arm() \\gset\n";
my $jump = "SELECT outbox.disarm() \\gset\n$arm$position";

sub copy { my ($db, $of) = @_; return sql_in('postgres', "CREATE DATABASE $db TEMPLATE $of") }

sub restore
{
	my ($db) = @_;

	copy($db, 'template0');
	$node->run_log([ 'pg_restore', '-d', $db, "$folder/dump" ]) or die 'pg_restore has failed';
	return;
}

copy('original', 'template0');
sql_in('original', "CREATE EXTENSION outbox; $enqueue");
$node->run_log([ 'pg_dump', '-Fc', '-f', "$folder/dump", 'original' ]) or die 'pg_dump has failed';
sql_in('original', "$enqueue FROM generate_series(1, 100)");
is(sql_in('original', "$arm SELECT FROM outbox.reset() \\gset\n$position"), 129, 'neither arming an armed database nor a reset skips more than the reserved positions');

restore('first');
my $highest = sql_in('first', "$arm$position");
cmp_ok($highest, '>', 129, 'a restored dump jumps when it is armed');
is(sql_in('first', $position), $highest + 1, 'once');

restore('second');
my $early = sql_in('second', $position);
cmp_ok($early, '>', $highest + 1, 'the same dump, restored again, lies above that, even before it is armed');
$highest = sql_in('first', $jump);
cmp_ok($highest, '>', $early, 'disarming and arming makes any database jump');
cmp_ok(sql_in('second', "BEGIN ISOLATION LEVEL REPEATABLE READ;\n$arm$position COMMIT"), '>', $highest,
	'a copy jumps again when it is armed, also for an event of that transaction');

copy('clone', 'original');
cmp_ok(sql_in('clone', $position), '>', $highest, 'a copy by TEMPLATE jumps');
is(sql_in('original', $position), 130, 'and its original does not');
is(sql_in('clone', q{SELECT count(*) FROM pg_sequences WHERE (last_value::numeric - min_value) / (max_value::numeric - min_value) > 0.01}),
	0, 'no sequence looks nearly used up to a monitoring tool');

# ---------------------------------------------------------------- wrong clocks

# A generated id holds only 46 bits of its position.
set_clock(20 * $year);
$highest = sql_in('first', $jump);
cmp_ok($highest, '>', 2**46, 'position_of() finds an event after a jump in twenty years');
my ($refusal) = sqlstates($node, 'first',
	qq{SELECT outbox.enqueue('order', '1', 'placed', '{}', event_id => (SELECT event_id FROM outbox.events WHERE position = $highest))});
is($refusal->[0], '23505', 'and its id is not accepted again');

set_clock(0);
copy($_, 'first') foreach 'behind', 'behind_again';
my (undef, $behind, $warning) = $node->psql('behind', "$arm$position");
cmp_ok($behind, '>', $highest + 1e9, 'with a clock behind the sequence, a billion positions are skipped');
like($warning, qr/WARNING: .*clock/, 'with a warning');
set_clock(60);
cmp_ok(sql_in('behind_again', "$arm$position"), '>', $behind, 'and a later copy of the same state still lies above an earlier one');

foreach my $years (-40, 400)
{
	$highest = sql_in('original', $position);
	set_clock($years * $year);
	my $reserved = sql_in('original', $jump) - $highest - 1e9 - 2;
	ok($reserved >= 0 && $reserved < 32, "a clock that is off by $years years is ignored");
	set_clock(0);
}

$node->append_conf('postgresql.conf', "shared_preload_libraries = ''");
$node->restart;
my @around = split(/\n/, sql_in('original', "$position\n$jump\n$position"));
is_deeply([ $around[1] - $around[0] > 1e9, $around[2] - $around[1] ], [ 1, 1 ], 'arming also reaches a session of a server without the preloaded library');

check_no_crash($node);
done_testing();
