# The recipe for Watermill moves a topic from the real watermill-sql to NATS, in both editions. Four writers and the
# forwarder run meanwhile. Each committed message reaches one of the two brokers, once.

use strict;
use warnings;

use IPC::Run;
use JSON::PP;
use OutboxDocs;
use OutboxExamples;
use OutboxGo;
use OutboxSql;
use OutboxTest;
use Test::More;

needs_go();

my $program = go_build(go_library() . '/t/watermill', '.');
my ($node) = start_shop(pool_size => 20);
my ($recipe) = grep { /adopt\('watermill_/ } map { $_->{text} } blocks('docs/reference/frameworks.md');
my ($before_call, $call) = $recipe =~ /\A(.*?)^(SELECT outbox\.adopt.*)/ms or die 'the recipe has no call';

sub await
{
	my ($condition, $name) = @_;

	return ok(within(slack(60), sub { sql("SELECT $condition") eq 't' }), $name);
}

sub await_changes
{
	my ($name) = @_;
	my $changes = sql('SELECT sum(version) FROM versions');

	return await("sum(version) > $changes + 200 FROM versions", $name);
}

sub in_old_broker { return split(/\n/, sql("SELECT payload FROM old_broker WHERE topic = '$_[0]'")) }

# The recipe starts in the middle of a batch of the forwarder, with a backlog behind that batch. Its call comes when the
# forwarder has begun the next batch, with a snapshot that still has the backlog.
sub run_recipe
{
	my ($edition) = @_;
	my ($broker, $owner) = map { $edition->{node}->background_psql($edition->{db}) } 1 .. 2;
	my $waits = q{count(*) = 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE};

	$broker->query_safe('BEGIN; LOCK old_broker');
	await("$waits 'INSERT INTO old_broker%'", 'the old broker holds up a batch');
	await_changes('a backlog grows');

	$owner->query_safe('SET ROLE shop');
	$owner->query_until(qr/started/, "\\echo started\n$before_call");
	await("$waits 'UPDATE watermill_offsets%'", 'the recipe waits for that batch');
	$broker->query_safe('COMMIT');
	await("$waits '%WITH last_processed%'", 'the next batch waits for the recipe');
	cmp_ok($owner->query_safe($call), '>', 0, 'the call takes over a backlog');
	$_->quit foreach $broker, $owner;
	return;
}

sub check_messages
{
	my ($edition) = @_;
	my @committed = sort split(/\n/,
		sql(q{SELECT format('{"order":%s,"version":%s}', order_id, generate_series(1, version)) FROM versions}));

	is(sql("SELECT outbox.flush('" . slack(60) . " s')"), 't', 'all events are published');
	my @moved = $edition->{nats}->dump('OUTBOX', 'outbox.order.>');

	is_deeply([ sort(in_old_broker('order_changed'), map { $_->{payload} } @moved) ],
		\@committed, 'each event has reached one broker once, with its payload unchanged');
	is_deeply([ sort(in_old_broker('send_mail')) ], \@committed, 'the other topic stays with the old broker');

	my (%last, @wrong);
	foreach my $message (@moved)
	{
		my ($order, $version) = @{ decode_json($message->{payload}) }{qw(order version)};

		push @wrong, $message
		  if $version <= ($last{$order} // 0)
		  || $message->{subject} ne "outbox.order.$order.order_changed"
		  || $message->{headers}{order_id} ne $order
		  || $message->{headers}{'watermill-uuid'} !~ /^\w{26}$/;
		$last{$order} = $version;
	}
	is_deeply(\@wrong, [], "the stream has each order's events in order, with their metadata and Watermill's id");
	return;
}

sub check_edition
{
	my ($edition) = @_;
	my ($out, $of_forwarder, $of_writers) = ('', '', '');

	use_node(@$edition{qw(node db)});
	sql(<<'SQL');
GRANT CREATE ON SCHEMA public TO shop;
SET ROLE shop;
CREATE TABLE versions AS SELECT generate_series(1, 20) AS order_id, 0 AS version;
CREATE TABLE old_broker (topic text, payload text);
SQL
	local @{ $edition->{environment} }{qw(PGHOST PGPORT)} = ($edition->{node}->host, $edition->{node}->port);
	my $client = $edition->{name} eq 'kit' ? 'pgx' : 'sql';
	my $forwarder = start_example('shop', \$out, \$of_forwarder, $program, 'forward', $client);
	await(q{to_regclass('watermill_offsets_forwarder_topic') IS NOT NULL}, 'Watermill creates its tables');

	my $writers = start_example('shop', \$out, \$of_writers, $program, 'write');
	await('count(*) > 200 FROM old_broker', 'the forwarder publishes');
	run_recipe($edition);
	await_changes('the writers go on');
	$writers->signal('TERM');
	ok($writers->finish, 'none of their transactions has failed') or diag($of_writers);

	await(q{count(*) >= (SELECT sum(version) FROM versions) FROM old_broker WHERE topic = 'send_mail'},
		'the forwarder goes on');
	$forwarder->kill_kill;
	check_messages($edition);
	return;
}

in_both_editions(\&check_edition);
check_no_crash($node);
done_testing();
