# OutboxSql.pm
#
# Short calls for a test that sends most of its SQL to one database.
#
#   use OutboxSql;
#   use_node($node);
#   is(sql('SELECT count(*) FROM outbox.events'), 0, 'the log is empty');
#   like(error_of('DELETE FROM outbox.events'), qr/ERROR/, 'nobody deletes events');

package OutboxSql;

use strict;
use warnings;

use Exporter 'import';

our @EXPORT = qw(use_node sql sql_in error_of);

my ($node, $db);

# Chooses the server and the database, "postgres" by default, for the calls that follow.
sub use_node
{
	($node, $db) = @_;
	$db //= 'postgres';
	return;
}

# Returns the output. An error ends the test file.
sub sql { my ($query) = @_; return $node->safe_psql($db, $query) }

# The same in another database of that server.
sub sql_in { my ($database, $query) = @_; return $node->safe_psql($database, $query) }

# Returns the errors, warnings and notices, or '' if there are none.
sub error_of { my ($query) = @_; return ($node->psql($db, $query))[2] }

1;
