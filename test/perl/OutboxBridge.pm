# OutboxBridge.pm
#
# What the tests of the bridge's rules share. The source is the database "shop" of OutboxSource.pm,
# and a sidecar is any database with the extension.

package OutboxBridge;

use strict;
use warnings;

use Exporter 'import';
use OutboxSource;
use OutboxTest;

our @EXPORT = qw(put bridge_to logged wait_logged wait_bridge wait_source wait_finished end_lease);

# Enqueues an event of this type on the source. $more has further arguments, each after a comma.
sub put
{
	my ($source, $aggregate, $type, $more) = @_;

	return source_sql($source, 'app', "SELECT outbox.enqueue('order', '$aggregate', '$type', '{}'" . ($more // '') . ')');
}

sub bridge_to
{
	my ($sidecar, $db, $source, $keep) = @_;

	return $sidecar->safe_psql($db, sprintf(q{SELECT outbox.bridge('%s', keep => '%s')}, source_conninfo($source), $keep // '1 day'));
}

my $LOGGED = q{SELECT coalesce(string_agg(event_type, ' ' ORDER BY position), '') FROM outbox.events};

# The types of the log's events, in order.
sub logged { return $_[0]->safe_psql($_[1], $LOGGED) }

sub wait_logged
{
	my ($sidecar, $db, $types) = @_;

	return wait_for_query($sidecar, $db, $LOGGED, expected => $types);
}

sub wait_bridge
{
	my ($sidecar, $db, $condition) = @_;

	return wait_for_query($sidecar, $db, "SELECT $condition FROM outbox.bridge_status");
}

# Waits until the source has only the events of these types.
sub wait_source
{
	my ($source, $types) = @_;

	return wait_for_query($source, 'shop', q{SELECT coalesce(string_agg(event_type, ' ' ORDER BY n), '') FROM outbox.source_event}, expected => $types);
}

# Waits until the source knows that only so many of its events are unfinished.
sub wait_finished
{
	my ($source, $left) = @_;

	return wait_for_query($source, 'shop', 'SELECT events FROM outbox.source_waiting(1000)', expected => $left // 0);
}

# Spares a test the 30 seconds before another sidecar may take over.
sub end_lease
{
	my ($source) = @_;

	return source_sql(
		$source, 'owner', q{
		BEGIN;
		LOCK outbox.source_version;
		UPDATE outbox.source_receipt SET claim = 0, xid = pg_current_xact_id()
		WHERE id = (SELECT max(id) FROM outbox.source_receipt) AND xmin = xid::xid;
		COMMIT});
}

1;
