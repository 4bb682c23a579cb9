# outbox works in each way that people run NATS, with the system's nats-server.

use strict;
use warnings;

use OutboxScenario qw(run_scenario);
use Test::More;

run_scenario(undef);
done_testing();
