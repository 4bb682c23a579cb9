# Consumer.cs handles each event once and in order, through the same failures as the consumers in Node and Go.

use strict;
use warnings;

use OutboxConsumers;
use OutboxDotnet;
use Test::More;

needs_dotnet();

# Each start of a .NET program is costly, and the other files of this folder use the system's nats-server.
my $servers = nats_servers();
delete $servers->{system} if $servers->{newest} && !$ENV{OUTBOX_TEST_MATRIX};

check_consumers($servers, dotnet => { plain => [ 'dotnet', assembly('Recipes') ] });
done_testing();
