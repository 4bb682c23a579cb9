# Six writers enqueue on a source, with rollbacks, savepoints, prepared and asynchronous commits.
# Meanwhile source and sidecar are killed, the network between them fails, and the source is trimmed.
# Then the writers' journals are compared with the sidecar's log and with the stream.
#
# For another run than this short one: CHAOS_SEED and CHAOS_SECONDS.

use strict;
use warnings;

use OutboxChaosBridge;
use Test::More;

OutboxChaosBridge->test($ENV{CHAOS_SEED} // 2545, $ENV{CHAOS_SECONDS} // 15);
done_testing();
