# OutboxRounds.pm
#
# What the tests share in which a source or its sidecar meets a disaster. They write rounds
# of events, and this module remembers them in the order of their commits.
#
#   point_bridge($sidecar, source_conninfo($source));
#   write_round($source);
#   all_arrive($sidecar, 'the first events');

package OutboxRounds;

use strict;
use warnings;

use Exporter 'import';
use OutboxSource;
use OutboxTest;
use Test::More;

our @EXPORT = qw(new_sidecar point_bridge write_round all_arrive stream_follows_commits is_healthy reports forget_alarm use_up_xids);

# [ id, aggregate ] of each event that was committed.
my @written;

sub new_sidecar { return new_cluster(@_, initdb => [ '--encoding=UTF8', '--locale=C' ]) }

sub point_bridge
{
	my ($sidecar, $conninfo, $db) = @_;

	$sidecar->safe_psql($db // 'postgres', "SELECT outbox.bridge(\$c\$$conninfo\$c\$)");
	return;
}

# Commits ten transactions, each with an event of three aggregates. Returns the ids.
sub write_round
{
	my ($source) = @_;
	my $statement = "SELECT outbox.enqueue('order', a::text, 'changed', '{}'), a FROM generate_series(1, 3) a;\n";
	my @events = map { [ split(/\|/) ] } split(/\n/, source_sql($source, 'app', $statement x 10));

	push @written, @events;
	return map { $_->[0] } @events;
}

sub _by_aggregate
{
	my (@events) = @_;
	my %ids;

	push @{ $ids{ $_->[1] } }, $_->[0] foreach @events;
	return \%ids;
}

# Waits until the sidecar has published all that was ever written. Its log must have nothing else, and be in the order of commits.
sub all_arrive
{
	my ($sidecar, $name, $db) = @_;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	$db //= 'postgres';
	ok(wait_published($sidecar, $db, scalar(@written)), "$name: all events are published") or return;
	my $log = $sidecar->safe_psql($db, 'SELECT event_id, aggregate_id FROM outbox.events ORDER BY position');

	return is_deeply(_by_aggregate(map { [ split(/\|/) ] } split(/\n/, $log)), _by_aggregate(@written), "$name: the log has each once, in order");
}

# What a consumer with an inbox sees: the first copy of each event.
sub stream_follows_commits
{
	my ($nats, $name) = @_;
	my @messages = $nats->dump('OUTBOX');
	my %seen;
	my @first = map { [ $_->{msg_id}, attribute($_, 'subject') ] } grep { !$seen{ $_->{msg_id} }++ } @messages;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	is_deeply(_by_aggregate(@first), _by_aggregate(@written), "$name: the stream has all events, in order");
	return is_deeply([ check_order($nats, 'OUTBOX', \@messages) ], [], "$name: ce-sequence rises");
}

# Waits until health() has these reasons and no others.
sub reports
{
	my ($sidecar, $reasons, $name, $db) = @_;
	my $query = q{SELECT string_agg(coalesce(reason, verdict), ' ' ORDER BY reason) FROM outbox.health()};
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	return ok(wait_for_query($sidecar, $db // 'postgres', $query, expected => $reasons), "$name: health() says $reasons");
}

sub is_healthy
{
	my ($sidecar, $name, $db) = @_;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	return reports($sidecar, 'ok', $name, $db);
}

sub forget_alarm
{
	my ($sidecar) = @_;

	$sidecar->safe_psql('postgres', 'SELECT outbox.forget_bridge_alarm()');
	return;
}

# Lets the server's transaction ids pass this one.
sub use_up_xids
{
	my ($node, $xid) = @_;

	$node->safe_psql('postgres',
		"SET synchronous_commit = off; DO \$\$ BEGIN WHILE pg_current_xact_id() <= '$xid' LOOP COMMIT; END LOOP; END \$\$");
	return;
}

1;
