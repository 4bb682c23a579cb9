# A sidecar's waiting events, dead letters and discards survive an update and a dump. Before 1.8.0 it had a row for each
# event that is not finished. Those SQL objects never get a run, which they would take for one event.
#
# Runs for each release since 1.2.0.

use strict;
use warnings;

use OutboxRelease;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $release = release_to_update();
my $install = release_install($release);
my @ways = qw(updated dumped);
my $nats = OutboxNats->start;
my $source = new_source('source', kit => 0);
my $node = new_cluster('sidecar', nats => $nats, install_path => $install->{path},
	extra => "outbox.max_payload = 2000\nmax_worker_processes = 24");
my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';
my $STATES = q{SELECT string_agg(concat_ws(' ', event_type, publish_state, count), ', ' ORDER BY event_type)
	FROM (SELECT event_type, publish_state, count(*) FROM outbox.events GROUP BY 1, 2) e};
my $LOG = q{SELECT string_agg(concat_ws(' ', position, event_id, publish_state), ', ' ORDER BY position)
	FROM outbox.events};

# Each way has a source and a sidecar in databases of its name.
sub owner { return source_sql($source, 'owner', $_[1], $_[0]) }

sub write_events
{
	my ($db, @types) = @_;

	return owner($db, qq{
		SELECT outbox.enqueue_text(CASE WHEN type IN ('held', 'discarded') THEN 'held' ELSE '$db' END, type || i, type,
			repeat('x', CASE type WHEN 'dead' THEN 3000 ELSE 1 END))
		FROM unnest(string_to_array('@types', ' ')) WITH ORDINALITY t (type, i)});
}

sub begin_with_release
{
	my ($db) = @_;

	$source->safe_psql('postgres', "CREATE DATABASE $db OWNER owner");
	owner($db, release_kit($release));
	owner($db, q{SELECT outbox.grant_bridge('sidecar')});
	$node->safe_psql('postgres', "CREATE DATABASE $db");
	$node->safe_psql($db, sprintf(q{CREATE EXTENSION outbox; SELECT outbox.pause(aggregate_type => 'held'),
		outbox.bridge('%s')}, source_conninfo($source, 'sidecar', $db)));
	write_events($db, qw(sent held held dead held discarded held sent));
	wait_for_query($node, $db, $STATES,
		expected => 'dead failed 1, discarded pending 1, held pending 4, sent published 2');
	$node->safe_psql($db,
		q{SELECT outbox.discard('unwanted', event_id) FROM outbox.events WHERE event_type = 'discarded'});
	wait_for_query($node, $db, 'SELECT count(*) = 1 FROM outbox.discarded_events');
	wait_for_query($node, $db, 'SELECT saved FROM outbox.bridge_status') if $release ne '1.2.0';
	return;
}

begin_with_release($_) foreach @ways;
my %log = map { $_ => $node->safe_psql($_, $LOG) } @ways;

system_or_bail('pg_dump', '-Fc', '--no-sync', '-f', $dump, '-d', $node->connstr('dumped'));
install_current($install);
$node->restart;
$node->safe_psql('postgres', 'DROP DATABASE dumped WITH (FORCE); CREATE DATABASE dumped');
system_or_bail('pg_restore', '--exit-on-error', '-d', $node->connstr('dumped'), $dump);
is($node->safe_psql('dumped', $LOG), $log{dumped}, 'the dump is restored whole');

# The kits stay, except the one with another protocol.
foreach my $db (@ways)
{
	owner($db, slurp_file(kit_file())) if $release eq '1.2.0';
	write_events($db, ('later') x 20);
}
ok(never_within(1, sub { $node->safe_psql('updated', $LOG) ne $log{updated} }),
	"with the release's SQL objects, it stores nothing");
unlike(slurp_file($node->logfile), qr/outbox bridge cannot read.*(?:function|column)/, 'and does not try');

$node->safe_psql('updated', 'ALTER EXTENSION outbox UPDATE');
$node->safe_psql('dumped', 'SELECT outbox.arm()');
foreach my $db (@ways)
{
	my $on_source = 'SELECT events FROM outbox.source_waiting(100)';

	ok(wait_for_query($node, $db, $STATES, timeout => 90,
			expected => 'dead failed 1, discarded failed 1, held pending 4, later published 20, sent published 2'),
		"$db: the release's events keep their states, and new ones are published");
	ok(wait_for_query($source, $db, $on_source, expected => 5), "$db: the source knows which are unfinished");
	$node->safe_psql($db, q{
		SELECT outbox.resume(aggregate_type => 'held');
		SELECT outbox.redrive(event_id) FROM outbox.dead_letters WHERE event_type = 'dead'});
	ok(wait_for_query($source, $db, $on_source, expected => 0), "$db: they are finished");
}

my $wanted = q{SELECT event_id FROM outbox.source_event WHERE event_type <> 'discarded'};
my @expected = map { split(/\n/, owner($_, $wanted)) } @ways;

is_deeply([ sort map { $_->{msg_id} } $nats->dump('OUTBOX') ], [ sort @expected ],
	'the stream has each event but the discarded ones');

check_no_crash($node);
done_testing();
