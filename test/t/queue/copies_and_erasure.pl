# A queue's stored messages through erase(), a dump, a copy and a failover.
use strict;
use warnings;

use OutboxQueue;
use OutboxSql qw(use_node);
use OutboxSubscribe qw(prepare_publishing publish_messages);
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, allows_streaming => 1);

sub erase
{
	my ($id, $dry_run) = @_;

	return sql("SELECT erased, remaining FROM outbox.erase('order', '$id', '@{[ $dry_run // 0 ]}')
		WHERE place = 'queues'");
}

prepare_publishing($node, $nats);
prepare_queue($node);

# ------------------------------------------------------------------ erase()

enqueue('first/1');
is(erase('none'), '', 'without a queue, erase() has no row for queues');
new_queue('max_attempts => 1');
enqueue(qw(a/1 a/2));
my $theirs = "ce-id: 1\r\nce-source: /other\r\nce-type: theirs\r\nce-aggregatetype: order\r\nce-subject: a\r\n";
publish_messages([ 'outbox.order.theirs', $theirs, '{}' ]);
enqueue(qw(a/3 b/1 b/2));
stored(7);
is(erase('a', 1), '3|1', 'a dry run counts the stored messages');
is(erase('a'), '3|1', 'erase() removes its own, and counts that of another publisher');
is(sql(q{SELECT state FROM outbox.handled_by(id_of('a/2'))}), 'discarded', 'they are not called handled');
is(receive(), 'first/1 b/1 a/theirs', 'the message that is left is not stranded');

my $slow = app_session();
$slow->query_safe('BEGIN;' . take('b/1'));
is(erase('b'), '0|2', 'the aggregate of a slow handler is reported, and fails no erasure');
$slow->query_safe('ROLLBACK');
$slow->quit;
is(erase('b'), '2|0', 'the next call erases it');

sql(q{ALTER SYSTEM SET outbox.envelope = 'bare'; SELECT pg_reload_conf()});
$node->restart;
sql(q{SELECT outbox.enqueue('order', n, 'bare', jsonb_build_object('name', n)) FROM unnest('{c, d, c, e}'::text[]) n});
stored(6);
is(erase('c'), '2|0', 'bare events are found by their ids');
ok(wait_until(30, sub { drain() eq 'd e' }), 'the others go on in order');
sql(q{ALTER SYSTEM RESET outbox.envelope});
$node->restart;

# ---------------------------------------------------------- dump and restore

new_queue('max_attempts => 1');
enqueue(qw(p/1 p/2 w/1 w/2));
stored(4);
receive();
give_back('p/1', 1, q{'no stock'});
give_back('w/1', 1, 'NULL');

put(qw(r/1 r/2 r/3));
app(q{SELECT FROM outbox.receive_many('billing', lease => '1 hour')});
give_back("w/$_", 1, 'NULL') foreach 1, 2;

app(q{SELECT outbox.hold_queue('OUTBOX', 'billing')});

my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';
$node->command_ok([ 'pg_dump', '-Fc', '-f', $dump, 'postgres' ], 'a dump');
sql('CREATE DATABASE copy');
$node->command_ok([ 'pg_restore', '--exit-on-error', '-j', '2', '-d', 'copy', $dump ], 'is restored');
app(q{SELECT outbox.resume_subscription('OUTBOX', 'billing')});
use_node($node, 'copy');
is(app(q{SELECT outbox.resume_subscription('OUTBOX', 'billing')}), 't', 'with the hold of a queue');
is(receive(), '', 'a copy gives its handlers nothing');
like(error_of(q{SELECT outbox.put_message('billing', 'order', 'w', '3', '{}')}), qr/WARNING: .*not armed/,
	'put_message() says so');
is(app(q{BEGIN; SET LOCAL outbox.queue_testing = on; SELECT event_type FROM outbox.receive('billing')}), 1,
	'a test needs no arm()');
my $unused_port = PostgreSQL::Test::Cluster::get_free_port();
sql("ALTER DATABASE copy SET outbox.nats_url = 'nats://127.0.0.1:$unused_port'");
sql('SELECT outbox.arm()');
is(drain(), 'w/1 w/2 w/3', 'once armed, it handles the stored messages, and new ones behind them');
is(app('SELECT last_error FROM outbox.own_parked_messages WHERE attempts = 1'), 'no stock', 'so are the parked ones');
is(put('p/1'), '', 'and so is the inbox');
sql('UPDATE outbox.queued_message SET due_at = now() WHERE leased AND due_at IS NOT NULL');
ok(wait_until(30, sub { drain() eq 'w/1 w/2 w/3 r/1 r/2 r/3' }), 'a batch that was leased returns in order');
use_node($node, 'postgres');
sql('DROP DATABASE copy WITH (FORCE)');
app(q{SELECT outbox.erase_received('order', 'r')});

# ------------------------------------------------------------------ failover

$node->backup('base');
my $standby = OutboxCluster->new('standby');
$standby->init_from_backup($node, 'base', has_streaming => 1);
$standby->start;
app(q{SELECT outbox.retry_parked('OUTBOX', 'billing')});
$node->wait_for_catchup($standby, 'replay', $node->lsn('insert'));
$standby->stop;
is(scalar(() = drain() =~ /\S+/g), 4, 'the primary handles messages that its standby does not hear of');
$node->stop('immediate');
publish_messages([ 'outbox.order.3', "ce-id: 2\r\nce-type: 3\r\nce-aggregatetype: order\r\nce-subject: w\r\n", '{}' ]);
$standby->start;
$standby->promote;
use_node($standby);
ok(wait_until(30, sub { drain() =~ m{^(?=.*p/1.*p/2)(?=.*w/1.*w/2.*w/3)(\S+ ?){5}$} }),
	'the promoted standby has each effect once, in order')
  or diag(effects());
sql('DROP PROCEDURE drain; DROP EXTENSION outbox');
is(sql(q{SELECT count(*) FROM pg_class WHERE relname ~ '^queue'}), 0, 'dropping the extension leaves nothing of it');

check_no_crash($standby);
done_testing();
