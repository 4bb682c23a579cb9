# top_actions.pl, on a managed database.
use strict;
use warnings;

use OutboxQueue;

run_with_kit('top_actions.pl');
