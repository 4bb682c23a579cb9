# OutboxCitus.pm
#
# A Citus cluster with the extension on each node, in the database "postgres".
#
#   needs_citus();
#   my ($coordinator, @workers) = new_citus(2, nats => $nats);
#
# Debian has no package of Citus, so these tests run only where somebody has installed it.

package OutboxCitus;

use strict;
use warnings;

use Exporter 'import';
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT = qw(needs_citus new_citus new_citus_node add_worker key_on);

# Ends the whole test file as skipped unless the PostgreSQL under test has Citus.
sub needs_citus
{
	my ($dir) = run_command([ 'pg_config', '--sharedir' ]);

	plan skip_all => 'Citus is not installed in this PostgreSQL' if !-e "$dir/extension/citus.control";
	return;
}

# A running server with both extensions that belongs to no cluster yet. The options are those of new_cluster().
sub new_citus_node
{
	my ($name, %opt) = @_;
	my $conf = <<'CONF';
shared_preload_libraries = 'citus, outbox'
listen_addresses = '127.0.0.1'
wal_level = logical
max_connections = 100
max_prepared_transactions = 100
max_worker_processes = 16
citus.enable_statistics_collection = off
citus.local_hostname = '127.0.0.1'
citus.node_conninfo = 'sslmode=disable'
citus.shard_count = 4
CONF
	my $node = new_cluster($name, %opt, extra => $conf . ($opt{extra} // ''), create_extension => 0);

	$node->safe_psql('postgres', 'CREATE EXTENSION citus');
	$node->safe_psql('postgres', 'CREATE EXTENSION outbox') if $opt{create_extension} // 1;
	return $node;
}

# Starts a server and adds it to the coordinator's cluster.
sub add_worker
{
	my ($coordinator, $name, %opt) = @_;
	my $worker = new_citus_node($name, %opt);

	$coordinator->safe_psql('postgres', "SELECT citus_add_node('127.0.0.1', " . $worker->port . ')');
	return $worker;
}

# Returns a coordinator and so many workers. The options are those of new_cluster(), for each node.
sub new_citus
{
	my ($workers, %opt) = @_;
	my $coordinator = new_citus_node('coordinator', %opt);

	$coordinator->safe_psql('postgres', "SELECT citus_set_coordinator_host('127.0.0.1', " . $coordinator->port . ')');
	return ($coordinator, map { add_worker($coordinator, "worker$_", %opt) } 1 .. $workers);
}

# The lowest value of a distributed table's integer key, above $after, whose row belongs on that worker.
sub key_on
{
	my ($coordinator, $table, $worker, $after) = @_;
	my ($port, $first) = ($worker->port, ($after // 0) + 1);

	return $coordinator->safe_psql('postgres', qq{
		SELECT min(key) FROM generate_series($first, $first + 200) key
		  JOIN pg_dist_shard_placement ON shardid = get_shard_id_for_distribution_column('$table', key)
		 WHERE nodeport = $port});
}

1;
