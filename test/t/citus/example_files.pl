# The files of examples/citus, as they are: aggregates keep their order through shard moves with a backlog and writers,
# and a node that is down never counts as ok.

use strict;
use warnings;

use IPC::Run;
use OutboxCitus;
use OutboxNode;
use OutboxTest;
use Test::More;

needs_citus();

my $examples = checkout() . '/examples/citus';
my $nats = OutboxNats->start;
my @options = (nats => $nats, extra => 'jit = off');
my ($coordinator, $old) = new_citus(1, @options);

sub run { return $coordinator->safe_psql('postgres', $_[0]) }
sub error_of { return ($coordinator->psql('postgres', $_[0]))[2] }

# Each change of an order enqueues its next version.
sub change
{
	my ($id) = @_;

	return "BEGIN; UPDATE orders SET version = version + 1 WHERE id = $id RETURNING version \\gset\n"
	  . "INSERT INTO order_events VALUES ($id, 'order.changed', '{}', :version); COMMIT;\n";
}

run(q{CREATE ROLE shop LOGIN; CREATE TABLE orders (id bigint PRIMARY KEY, version bigint NOT NULL DEFAULT 0)});
run(q{SELECT create_distributed_table('orders', 'id'); INSERT INTO orders SELECT generate_series(1, 20)});
run(q{CREATE TABLE countries (code text PRIMARY KEY); SELECT create_reference_table('countries')});
run("\\i $examples/$_.sql") foreach qw(forward nodes move);
run(q{GRANT INSERT ON order_events TO shop; GRANT SELECT, UPDATE ON orders TO shop; SELECT all_nodes.prepare('shop', '/shop')});
my $new = add_worker($coordinator, 'added', @options);
run(q{SELECT all_nodes.prepare('shop', '/shop')});
run(q{SET ROLE shop; BEGIN; INSERT INTO order_events VALUES (1, 'undone', '{}', 1); ROLLBACK});

# The writer goes on until the file exists.
my $stop = $coordinator->basedir . '/stop';
my $round = join('', map { change($_) } 1 .. 20);
my $complaints = '';
PostgreSQL::Test::Utils::append_to_file("$stop.sql", $round);
my $writer = IPC::Run::start(
	[ 'sh', '-c', 'until [ -e "$1" ]; do psql -Xq -U shop -v ON_ERROR_STOP=1 -f "$1.sql" "$2" || exit 1; done', 'sh', $stop, $coordinator->connstr('postgres') ],
	'>', \$complaints, '2>&1');

# ------------------------------------------------ a move that cannot finish

$old->safe_psql('postgres', q{SELECT outbox.pause('order')});
run("SET ROLE shop; $round");
my $nodes = sprintf("'127.0.0.1', %d, '127.0.0.1', %d", $old->port, $new->port);
my $move = "SELECT all_nodes.move_shard(get_shard_id_for_distribution_column('orders', 1), $nodes, '1 s')";
like(error_of($move), qr/pending events.*finish_move/s, 'a move fails while the source keeps its backlog, and says how to end it');
run("SET ROLE shop; $round");
is(run(q{SELECT node FROM all_nodes.health() WHERE reason = 'paused' AND node LIKE '%:} . $new->port . "'"), '127.0.0.1:' . $new->port, 'the target stays paused');
is(run(q{SELECT all_nodes.flush('100 ms')}), 'f', 'the cluster is not flushed');
like(error_of($move), qr/a node is paused/, 'no other move starts');
$old->safe_psql('postgres', q{SELECT outbox.resume('order')});
run("SELECT all_nodes.finish_move($nodes)");

# ------------------------------------------------------------- a whole plan

run("SELECT citus_set_node_property('127.0.0.1', " . $old->port . ", 'shouldhaveshards', false)");
is(error_of("\\i $examples/rebalance.sql"), '', 'a plan is carried out');
is(run(q{SELECT DISTINCT nodeport FROM citus_shards WHERE citus_table_type = 'distributed'}), $new->port, '... and has drained the node');
PostgreSQL::Test::Utils::append_to_file($stop, '');
ok($writer->finish, 'the writer had no error') or diag($complaints);
run("SET ROLE shop; $round");
is(run(q{SELECT all_nodes.flush('3 min')}), 't', 'the cluster is flushed');

my @messages = $nats->dump('OUTBOX');
my (%versions, %sources);
foreach my $message (@messages)
{
	push @{ $versions{ $message->{headers}{'ce-subject'} } }, $message->{headers}{'ce-aggregateversion'};
	$sources{ $message->{headers}{'ce-source'} } = 1;
}
is_deeply(\%versions, { map { /(\d+)\|(\d+)/; ($1 => [ 1 .. $2 ]) } split(/\n/, run('SELECT id, version FROM orders')) }, 'each version arrives once, in order');
is_deeply([ check_order($nats, 'OUTBOX', \@messages) ], [], 'ce-sequence rises within each aggregate');
is(scalar(grep { m{^/shop/\d+$} } keys %sources), 2, 'each worker has its own source');

# ---------------------------------------------------------------- all nodes

$nats->tool('purge', 'OUTBOX');
is(run('SELECT count(*) FROM all_nodes.repair() WHERE success'), 3, 'each node repairs');
is($nats->info('OUTBOX')->{messages}, scalar(@messages), '... its own events');

$old->stop;
is(run(q{SELECT verdict, node FROM all_nodes.health() WHERE reason = 'no_answer'}), 'critical|127.0.0.1:' . $old->port, 'a node that is down is critical');
is(run('SELECT all_nodes.flush()'), 'f', '... is not flushed');
is(run('SELECT count(*) FROM all_nodes.repair() WHERE NOT success'), 1, '... and is not repaired');

check_no_crash($_) foreach $coordinator, $old, $new;
done_testing();
