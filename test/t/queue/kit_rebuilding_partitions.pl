# rebuilding_partitions.pl, on a managed database.
use strict;
use warnings;

use OutboxQueue;

run_with_kit('rebuilding_partitions.pl');
