# The recipes of docs/replay.md, read-models.md and ha.md, each as it stands there,
# and with the permissions of connecting.md.

use strict;
use warnings;

use OutboxArchive;
use OutboxDocs;
use OutboxLife;
use OutboxReplay;
use OutboxServer;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $directory = archive_directory();
my ($permissions) = map { $_->{text} =~ /^permissions:.*?publish: \[(.*?)^  \]/ms } blocks('docs/connecting.md');
my $publish = join('', map { $permissions =~ s/OUTBOX/$_/gr =~ s/"outbox\.>"/"\L$_\E.>"/r } qw(OUTBOX TUESDAY BOOTSTRAP));
my $nats = OutboxServer->start(tool => [qw(--user admin --password secret)], authorization => <<"USERS");
users: [ { user: admin, password: secret }
{ user: outbox, password: secret, permissions: { publish: [ $publish ], subscribe: [ "_INBOX_outbox.>" ] } } ]
USERS
my $node = new_cluster('main', nats => $nats, allows_streaming => 1, extra => <<"CONF");
outbox.nats_url = 'nats://outbox:secret\@127.0.0.1:@{[ $nats->port ]}'
outbox.inbox_prefix = '_INBOX_outbox'
outbox.retention = -1
outbox.archive_directory = '$directory'
outbox.retry_max_delay = 200ms
archive_mode = on
archive_command = 'cp %p "@{[PostgreSQL::Test::Utils::tempdir('wal')]}/%f"'
log_statement = none
CONF
my $count = 0;
ok(wait_relay($node, $db), 'a relay');

# So many events of 10 aggregates; published.
sub events
{
	my ($on, $number, %opt) = @_;

	$on->safe_psql($db, "SELECT outbox.enqueue_text('order', (i % 10)::text, 'placed', i::text) FROM generate_series($count + 1, $count + $number) i");
	$count += $number;
	return wait_drained($on, $db);
}

# What consumers know: the first copy of each event by its id, in the order of the messages given.
sub first_copies
{
	my (%seen, %last, @backwards);
	my @messages = grep { !$seen{ $_->{headers}{'ce-id'} }++ } @_;

	foreach my $message (@messages)
	{
		my $aggregate = $message->{headers}{'ce-partitionkey'};

		push @backwards, "$aggregate: $message->{headers}{'ce-sequence'}" if ($last{$aggregate} // '') gt $message->{headers}{'ce-sequence'};
		$last{$aggregate} = $message->{headers}{'ce-sequence'};
	}
	return { payloads => join(' ', sort { $a <=> $b } map { $_->{payload} } @messages), backwards => \@backwards };
}

sub is_complete
{
	my ($name, @messages) = @_;
	my $copies = first_copies(@messages);

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	is($copies->{payloads}, join(' ', 1 .. $count), "$name: nothing is missing");
	return is_deeply($copies->{backwards}, [], "$name: in order");
}

sub replay
{
	my ($arguments) = @_;
	my $id = start_replay($node, $db, $arguments);

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_replay($node, $db, $id, 'done'), "replay($arguments)");
}

# ---------------------------------------------------------------- last Tuesday

ok(events($node, $_), 'events') foreach 700, 200, 50;
my ($from, $to) = split(/\|/, $node->safe_psql($db, q{SELECT min(created_at), max(created_at) FROM outbox.events WHERE payload_text::int BETWEEN 701 AND 800}));
replay("from_time => '$from', to_time => '$to', subject => 'outbox.order.>', target_stream => 'TUESDAY', target_prefix => 'tuesday', rate => 1000");
my %tuesday = map { $_->{payload} => 1 } $nats->dump('TUESDAY');
ok(!(grep { !$tuesday{$_} } 701 .. 800), 'last Tuesday is in a stream of its own');
is(scalar(keys %tuesday), $node->safe_psql($db, "SELECT count(*) FROM outbox.events WHERE created_at BETWEEN '$from' AND '$to'"), 'and nothing else');
my ($inbox) = page_text('docs/replay.md') =~ /inbox_accept\('([^']+)'/;
my $ids = join(',', map { $_->{headers}{'ce-id'} } $nats->dump('TUESDAY'));
$node->safe_psql($db, q{SELECT count(outbox.inbox_accept('billing', event_id)) FROM outbox.events});
is($node->safe_psql($db, "SELECT true = ANY (outbox.inbox_accept_many('billing', '{$ids}')),
	true = ALL (outbox.inbox_accept_many('$inbox', '{$ids}'))"), 'f|t', "they are new only under the recipe's inbox name");

# ---------------------------------------------------------------- missed by a subscription

$nats->tool('purge', 'OUTBOX');
my $since = $node->safe_psql($db, <<'SQL') =~ s/.*\n//sr;
CREATE TABLE handled (id uuid, subject text);
CREATE FUNCTION handle(m outbox.message) RETURNS void
BEGIN ATOMIC INSERT INTO handled VALUES (m.event_id, m.subject); END;
SELECT outbox.subscribe('OUTBOX', 'billing', 'public.handle', subject => 'outbox.order.7.>', from_now => true);
SELECT now();
SQL
my $handled = q{SELECT string_agg(payload_text || ' ' || h.subject, ', ' ORDER BY position)
                FROM handled h JOIN outbox.events ON event_id = id};
wait_for_query($node, $db, q{SELECT state = 'active' FROM outbox.subscriptions}) or die 'not active';
events($node, 10);
wait_for_query($node, $db, 'SELECT count(*) = 1 FROM handled') or die 'not handled';
$node->safe_psql($db, q{SELECT outbox.pause_subscription('OUTBOX', 'billing')});
wait_for_query($node, $db, q{SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'outbox consumer'});
events($node, 10);
$nats->tool('purge', 'OUTBOX');
$node->safe_psql($db, q{SELECT outbox.resume_subscription('OUTBOX', 'billing')});
my ($missed) = page_text('docs/replay.md') =~ /^SELECT outbox\.replay\((.*target_stream => 'OUTBOX'.*)\);/m;
replay($missed =~ s/2026-03-03/$since/r);
ok(wait_for_query($node, $db, $handled, expected => '957 outbox.order.7.placed, 967 outbox.order.7.placed'),
	'a subscription handles what it has missed, and nothing else');
$node->safe_psql($db, q{SELECT outbox.unsubscribe('OUTBOX', 'billing')});

# ---------------------------------------------------------------- from the archive to live

$nats->tool('create', 'LIVE', 'live.>');    # stands for a consumer that is durable: nothing it wants gets lost
my $live_from = $nats->info('OUTBOX')->{last_seq} + 1;
ok(events($node, 50), 'live events go on');
$node->safe_psql($db, "SELECT outbox.purge(older_than => '0')");
replay("archive => '$directory', target_stream => 'BOOTSTRAP', target_prefix => 'bootstrap'");
ok(events($node, 50), 'and on');
replay("target_stream => 'BOOTSTRAP', target_prefix => 'bootstrap'");
ok(events($node, 50), 'and on');
my @live = grep { $_->{seq} >= $live_from } $nats->dump('OUTBOX');
is_complete('from the archive to live', $nats->dump('BOOTSTRAP'), @live);

# ---------------------------------------------------------------- point-in-time recovery

$node->backup('base');
ok(events($node, 50), 'events before the moment');
$node->safe_psql($db, q{SELECT pg_create_restore_point('moment')});
my $before = $count;
ok(events($node, 50), 'and behind it');
my $highest = (sort map { $_->{headers}{'ce-sequence'} } $nats->dump('OUTBOX'))[-1];
my $segment = $node->safe_psql($db, 'SELECT pg_walfile_name(pg_switch_wal())');
ok(wait_for_query($node, $db, "SELECT last_archived_wal >= '$segment' FROM pg_stat_archiver"), 'the WAL is archived');
my ($wal) = $node->safe_psql($db, 'SHOW archive_command') =~ /"(.*)\/%f"/;
$node->stop;

my $recovered = PostgreSQL::Test::Cluster->new('recovered');
$recovered->init_from_backup($node, 'base', has_restoring => 0);
$recovered->append_conf('postgresql.conf', "restore_command = 'cp \"$wal/%f\" %p'\nrecovery_target_name = 'moment'\nrecovery_target_action = 'promote'\narchive_mode = off");
$recovered->set_recovery_mode if $recovered->can('set_recovery_mode');
$recovered->start;
ok(wait_for_query($recovered, $db, 'SELECT NOT pg_is_in_recovery()'), 'recovered');
is($recovered->safe_psql($db, 'SELECT outbox.arm()'), 't', 'and armed');
ok(wait_relay($recovered, $db), 'with a relay');
$count = $before;
ok(events($recovered, 20), 'new events');
cmp_ok($recovered->safe_psql($db, "SELECT min(position) FROM outbox.events WHERE payload_text::int > $before"), '>', $highest, 'lie above the forgotten ones');
my %position;
$position{ $_->{headers}{'ce-sequence'} }{ $_->{headers}{'ce-id'} } = 1 foreach $nats->dump('OUTBOX');
is_deeply([ grep { keys %{ $position{$_} } > 1 } sort keys %position ], [], 'have no number that another event had');
is($recovered->safe_psql($db, q{SELECT count(*) FROM outbox.events WHERE publish_state <> 'published'}), 0, 'and all that the database knows is published');

check_no_crash($recovered);
done_testing();
