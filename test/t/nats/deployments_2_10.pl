# outbox works in each way that people run NATS, with nats-server 2.10. Only scripts/matrix has time for this.

use strict;
use warnings;

use OutboxScenario qw(run_scenario);
use Test::More;

plan skip_all => 'OUTBOX_TEST_MATRIX is not set' unless $ENV{OUTBOX_TEST_MATRIX};
plan skip_all => 'NATS_SERVER_2_10 names no nats-server 2.10' unless $ENV{NATS_SERVER_2_10};
run_scenario($ENV{NATS_SERVER_2_10});
done_testing();
