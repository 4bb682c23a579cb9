# dotnet_sql.pl, on a managed database.
use strict;
use warnings;

use OutboxQueue;

run_with_kit('dotnet_sql.pl');
