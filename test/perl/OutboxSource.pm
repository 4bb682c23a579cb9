# OutboxSource.pm
#
# A server as a provider of managed PostgreSQL runs it: nothing is preloaded, and
# the database "shop" belongs to the role "owner", which is no superuser.
#
#   use OutboxSource;
#   my $source = new_source('source');
#   source_sql($source, 'app', q{SELECT outbox.enqueue('order', '1', 'created', '{}')});
#   my $conninfo = source_conninfo($source, 'sidecar');

package OutboxSource;

use strict;
use warnings;

use Exporter 'import';
use OutboxCluster;
use OutboxTest ();
use PostgreSQL::Test::Utils;

our @EXPORT = qw(new_source add_source source_conninfo source_sql kit_file kit_version run_kit);

# The kit, where "make install" has put it.
sub kit_file
{
	my ($share) = run_command([ 'pg_config', '--sharedir' ]);

	return "$share/extension/outbox-source.sql";
}

# A test that plays the sidecar names this version in its requests.
sub kit_version { return (slurp_file(kit_file()) =~ /, version (\S+):/)[0] }

# A running source. "app" is a producer and a consumer there, and "sidecar" may read.
#   extra, allows_streaming, initdb, install_path    as for new_cluster()
#   kit                                              default 1; 0: the database stays empty
sub new_source
{
	my ($name, %opt) = @_;
	my $node = OutboxCluster->new($name, defined $opt{install_path} ? (install_path => $opt{install_path}) : ());

	OutboxTest::_find_pg_regress();
	$node->init(allows_streaming => $opt{allows_streaming}, extra => $opt{initdb} // []);
	$node->append_conf('postgresql.conf', "wal_level = replica\nmax_prepared_transactions = 10\n" . ($opt{extra} // ''));
	$node->start;
	add_source($node, %opt);
	return $node;
}

# The roles and the database on a server that runs already, which saves a test a cluster.
sub add_source
{
	my ($node, %opt) = @_;

	$node->safe_psql(
		'postgres', q{
		CREATE ROLE owner LOGIN;
		CREATE ROLE app LOGIN;
		CREATE ROLE sidecar LOGIN;
		CREATE DATABASE shop OWNER owner});
	return unless $opt{kit} // 1;
	run_kit($node);
	source_sql($node, 'owner', q{SELECT outbox.grant_producer('app'), outbox.grant_consumer('app'), outbox.grant_bridge('sidecar')});
	return;
}

sub source_conninfo
{
	my ($node, $role, $db) = @_;

	return sprintf('host=%s port=%d dbname=%s user=%s', $node->host, $node->port, $db // 'shop', $role // 'sidecar');
}

# As safe_psql(), logged in as a role.
sub source_sql
{
	my ($node, $role, $sql, $db) = @_;

	return $node->safe_psql($db // 'shop', $sql, extra_params => [ '-U', $role ]);
}

sub run_kit
{
	my ($node, $db) = @_;

	return source_sql($node, 'owner', slurp_file(kit_file()), $db);
}

1;
