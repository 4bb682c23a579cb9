# The kit is installed and updated by a database's owner who is no superuser.
use strict;
use warnings;

use OutboxSource;
use Test::More;

my $source = new_source('source');

source_sql($source, 'app', q{SELECT outbox.enqueue('order', 1, 'created', '{}')});
run_kit($source);
source_sql($source, 'app', q{SELECT outbox.enqueue_text('order', '1', 'paid', 'x')});
is(source_sql($source, 'owner', 'SELECT count(*) FROM outbox.source_event'), 2, 'a second run keeps events and grants');

done_testing();
