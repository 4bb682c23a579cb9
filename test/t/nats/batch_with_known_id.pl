# The stream already knows the id of one event of a batch. Only that event is dropped, and it is reported.

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $program = $ENV{NEWER_NATS_SERVER};
plan skip_all => 'NEWER_NATS_SERVER names no nats-server of 2.12 or newer' unless $program;

my $db = 'postgres';
my $nats = OutboxNats->start(program => $program);
my $node = new_cluster('main', nats => $nats, extra => "outbox.ack_timeout = 60s\nlog_min_messages = debug1");
use_node($node, $db);

ok(wait_relay($node, $db), 'a relay');

# Acknowledgements widen the window until a batch fits in.
sql(q{SELECT outbox.enqueue_text('first', i::text, 'e', 'x') FROM generate_series(1, 200) i});
ok(wait_published($node, $db, 200), 'single events are published');

my $id = '11111111-1111-4111-8111-111111111111';
my $mark = log_mark($node);

$nats->tool('publish', 'outbox.earlier', 'another payload', '-H', "Nats-Msg-Id=$id");
sql(qq{SELECT outbox.enqueue_text('order', 'run', 'e' || i, 'x', event_id => CASE i WHEN 5 THEN '$id'::uuid END) FROM generate_series(1, 80) i});
ok(wait_published($node, $db, 280), 'the known id holds nothing up');
ok(scalar(my @lines = log_lines($node, $mark, qr/a batch of \d+ events was not acknowledged.*duplicate/i)), 'a batch was refused for it');
is_deeply([ map { $_->{headers}{'ce-type'} } grep { $_->{seq} > 201 } $nats->dump('OUTBOX') ], [ map { "e$_" } grep { $_ != 5 } 1 .. 80 ],
	'all other events are stored once, in order');
is(sql(q{SELECT event_type FROM outbox.events WHERE last_error ~ 'already has a message with this id'}), 'e5', 'the dropped one says so');
is(sql(q{SELECT count FROM outbox.stat_errors WHERE class = 'duplicate'}), 1, 'and is counted');

check_no_crash($node);
done_testing();
