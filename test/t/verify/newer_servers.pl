# What only newer servers do to a stream: messages that expire one by one, and damaged messages that stay counted.

use strict;
use warnings;

use OutboxSql;
use OutboxStreams qw(ask stored $QUICK_RETRIES);
use OutboxTest;
use OutboxVerify qw(publish counts_are);
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'NEWER_NATS_SERVER is not set' if !$ENV{NEWER_NATS_SERVER};

my $nats = OutboxNats->start(program => $ENV{NEWER_NATS_SERVER});
my $node = new_cluster('main', nats => $nats, extra => "$QUICK_RETRIES\noutbox.connect_timeout = 20s");
use_node($node);

# Flips a bit of a payload in the stream's file.
sub damage
{
	my ($stream, $payload) = @_;
	my $file = $nats->store_dir . "/jetstream/\$G/streams/$stream/msgs/1.blk";
	my $at = index(slurp_file($file), $payload);

	die "$file lacks $payload" if $at < 0;
	open(my $handle, '+<:raw', $file) or die "could not open $file: $!";
	seek($handle, $at, 0);
	print {$handle} chr(ord($payload) ^ 1);
	close($handle) or die "could not write $file: $!";
	return;
}

sql(q{SELECT outbox.route('roomy', 'ROOMY', stream_config => '{"max_bytes": 20000000}')});
publish($node, 'roomy', 150);
sql(q{SELECT outbox.enqueue_text('roomy', 'large', 'happened', repeat('1', 500000))});
publish($node, 'roomy', 50, more => q{headers => '{"Nats-TTL": "1s"}'});
publish($node, 'roomy', 1);
ok(wait_for_query($node, 'postgres', q{SELECT max(published_at) < now() - interval '1 s' FROM outbox.events})
	  && wait_until(60, sub { stored($nats, 'ROOMY') == 152 }), 'messages have outlived their time');
ask($nats, 'STREAM.PURGE.ROOMY', { seq => 101 });
counts_are($node, q{stream => 'ROOMY'}, 'ROOMY checked=202 missing=100 expired=50', 'a large event and many gaps do not make max_bytes explain a purge');

my %damaged = (FIRST => 1, MIDDLE => 10, LAST => 20);

sql("SELECT outbox.route('$_', '$_'); SELECT outbox.enqueue_text('$_', '1', 'e', 'payload ' || i || '.') FROM generate_series(1, 20) i") foreach keys %damaged;
wait_published($node, 'postgres') or die 'the events were not published';
$nats->stop;
damage($_, "payload $damaged{$_}.") foreach keys %damaged;
$nats->restart;
foreach my $stream (sort keys %damaged)
{
	counts_are($node, "stream => '$stream', repair => true", "$stream checked=20 missing=1 repaired=1", "the \L$stream\E message is damaged, so its event is sent again");
	counts_are($node, "stream => '$stream'", "$stream checked=20", 'and is found');
}

check_no_crash($node);
done_testing();
