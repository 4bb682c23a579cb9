# The drawn replays of target_has_all.pl, on a server that archives only into files.

use strict;
use warnings;

use OutboxReplayOracle;
use Test::More;

check_replays(seed => 2, histories => 1);
done_testing();
