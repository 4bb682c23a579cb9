# Through dumps, copies, promotions, recoveries, renames and upgrades, a replay gives the events of a database's own
# line or refuses, ce-sequence rises within that line, and retention goes on. See OutboxLineage.pm.

use strict;
use warnings;

use OutboxLineage;
use Test::More;

if ($ENV{LIFE_HISTORY})
{
	live('the given history', $ENV{LIFE_HISTORY});
	done_testing();
	exit;
}

live('a lagging standby is promoted and upgraded: it removes an archived range again, and ce-sequence rises',
	'create a; write a; backup; archive a; write a; promote; upgrade; archive a; write a');
live('a tenant does not get the events of a sibling, or of an earlier tenant of its name',
	'create base; write base; template base a; arm a; write a; archive a; archive base; template base b; arm b;
	 check b; drop a; template base a; arm a; check a; write a');
live("the life of seed $_", draw_life($_, $ENV{LIFE_CHANGES})) foreach split(' ', $ENV{LIFE_SEEDS} // 1);

done_testing();
