# outbox works in each way that people run NATS, with the newest nats-server.

use strict;
use warnings;

use OutboxScenario qw(run_scenario);
use Test::More;

plan skip_all => 'NEWER_NATS_SERVER names no nats-server of 2.12 or newer' unless $ENV{NEWER_NATS_SERVER};
run_scenario($ENV{NEWER_NATS_SERVER});
done_testing();
