# rebuilding.pl, on a managed database.
use strict;
use warnings;

use OutboxQueue;

run_with_kit('rebuilding.pl');
