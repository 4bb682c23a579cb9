# A replay either ends with an error that names its cause, or its target has exactly the requested events, as the
# relay sent them. A seed draws histories of two databases that share their archives, and then requests, targets and
# damage. REPLAY_SEED, REPLAY_HISTORIES and REPLAY_NATS (the path of a nats-server) choose another run.
# OutboxReplayCases.pm has the drawing.

use strict;
use warnings;

use OutboxClickhouse;
use OutboxReplayOracle;
use Test::More;

plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

check_replays(seed => 1, histories => 4, clickhouse => OutboxClickhouse->start);
done_testing();
