# waking.pl, on a managed database.
use strict;
use warnings;

use OutboxQueue;

run_with_kit('waking.pl');
