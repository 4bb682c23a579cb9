# outbox.lint() judges a stream's subjects by outbox.subject_template only in a database that has had events.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', nats => OutboxNats->start);
my $findings = q{SELECT count(*) FROM outbox.lint() WHERE problem ~ 'number of subjects'};

use_node($node);
wait_for_query($node, 'postgres', 'SELECT seen FROM outbox.stream_facts()') or die 'the stream is not seen';
is(sql($findings), 0, 'the template of a database that only consumes says nothing about the stream');
sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
is(sql($findings), 1, 'that of a producer does');
wait_until(60, sub { sql(q{SELECT outbox.purge(older_than => '0')}); sql('SELECT count(*) FROM outbox.events') == 0 })
  or die 'not purged';
is(sql($findings), 1, 'also when retention has emptied its log');

done_testing();
