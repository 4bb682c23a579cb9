# Which events of a bridge's source an erasure takes: all that the source has while the caller waits, whatever the clocks
# say, and none that is enqueued after the call has ended.

use strict;
use warnings;

use Cwd qw(abs_path);
use FindBin;
use IPC::Run;
use OutboxBridge;
use OutboxSource;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('sidecar', nats => $nats);
use_node($node);
my $source = new_source('source');
my $clocks = PostgreSQL::Test::Utils::tempdir('clock');
my $serial = 0;
my $result;

sub start_with_clock
{
	my ($server, $seconds) = @_;
	my $file = "$clocks/" . $serial++;

	append_to_file($file, pack('q', $seconds * 1_000_000));
	local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = ($file, abs_path("$FindBin::RealBin/../../tools/build/clockshift.so"));
	return $server->start;
}

sub shut_out
{
	$source->safe_psql('postgres', 'ALTER ROLE sidecar NOLOGIN');
	wait_for_query($source, 'postgres', q{SELECT count(pg_terminate_backend(pid)) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'})
	  or die 'the sidecar stays';
	return;
}

sub let_in { return $source->safe_psql('postgres', 'ALTER ROLE sidecar LOGIN') }

# Starts a call, and returns when it is recorded.
sub begin_erase
{
	my ($id) = @_;
	my $version = "SELECT coalesce(max(xmin::text), '') FROM outbox.erasures WHERE aggregate_id = '$id'";
	my $before = sql($version);
	my $query = "SELECT place, erased, remaining FROM outbox.erase('order', '$id') WHERE place IN ('log', 'source')";
	my $call = IPC::Run::start([ 'psql', '-XAtq', '-d', $node->connstr('postgres'), '-c', $query ], '>&', \$result);

	wait_for_query($node, 'postgres', "SELECT ($version) <> '$before'") or die 'no record';
	return $call;
}

sub cancel
{
	sql(q{SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query ~ '^SELECT place'});
	return $_[0]->finish;
}

sub erase_while_shut_out
{
	my $call = begin_erase(@_);

	let_in();
	return $call->finish;
}

sub catch_up
{
	my $mark = 'mark' . $serial++;

	put($source, 'mark', $mark);
	wait_for_query($node, 'postgres', "SELECT count(*) = 1 FROM outbox.events WHERE event_type = '$mark'") or die 'the bridge does not read';
	return wait_published($node, 'postgres');
}

# The types of the aggregate's events that have data: those of the source, and after a bar those of the log.
sub kept
{
	my ($id) = @_;
	my $types = "SELECT string_agg(event_type, ' ' ORDER BY %s) FROM outbox.%s WHERE aggregate_id = '$id' AND payload IS NOT NULL";

	catch_up();
	return source_sql($source, 'owner', sprintf($types, 'n', 'source_event')) . '|' . sql(sprintf($types, 'position', 'events'));
}

# Begins a transaction on the source, and returns a function that commits it.
sub hold
{
	my ($statement) = @_;
	my $input = "BEGIN; $statement;\n\\echo ready\n";
	my $output = '';
	my $session = IPC::Run::start([ 'psql', '-XAtq', '-d', $source->connstr('shop') ], '<', \$input, '>', \$output);

	$session->pump until $output =~ /ready/;
	return sub { $input .= "COMMIT;\n\\q\n"; return $session->finish };
}

sub wait_for_lock
{
	return wait_for_query($source, 'shop', "SELECT count(*) = 1 FROM pg_locks WHERE NOT granted AND relation = 'outbox.$_[0]'::regclass")
	  || die "nobody waits for $_[0]";
}

put($source, $_, 'first') foreach qw(late lost open gone stale unbridged step twice restored);
put($source, 'again', 'unread');
$source->stop;
system('cp', '-a', $source->data_dir, $source->data_dir . '.copy') == 0 or die 'cp';
$source->start;
shut_out();
bridge_to($node, 'postgres', $source);
erase_while_shut_out('again');
catch_up();

# An event from before the call reaches the log after the record. With "lost", the source's answer reaches nobody.
foreach my $id (qw(late lost))
{
	my $release_erasure = hold('LOCK outbox.source_erasure IN SHARE MODE');
	my $release_page = hold('LOCK outbox.source_receipt');

	wait_for_lock('source_receipt');
	put($source, $id, 'before');
	my $call = begin_erase($id);
	$release_page->();
	wait_for_lock('source_erasure');
	sql(q{SELECT pg_terminate_backend(pid, 2000) FROM pg_stat_activity WHERE backend_type ~ 'bridge'}) if $id eq 'lost';
	$release_erasure->();
	$call->finish;
	is(kept($id), '|', "$id: an event that was on its way is erased");
	is($result, "log|2|0\nsource||0\n", '... and counted');
}

shut_out();
my $commit = hold(q{SELECT outbox.enqueue('order', 'open', 'open', '{}')});
erase_while_shut_out('open');
$commit->();
is(kept('open'), 'open|open', 'the event of a transaction that outlasts the call is a later one');

# The caller has given up when the source hears of it, and the request is three seconds on its way.
shut_out();
put($source, 'gone', 'unread');
cancel(begin_erase('gone'));
put($source, 'gone', 'later');
$source->safe_psql('postgres', 'ALTER SYSTEM SET post_auth_delay = 3');
$source->stop;
$source->start;
let_in();
is(kept('gone'), 'unread later|unread later', 'a cancelled call erases the source only as far as its last contact');
$source->safe_psql('postgres', 'ALTER SYSTEM RESET post_auth_delay');
$source->reload;

# The request was made while the caller waited, and the source runs it afterwards.
my $release = hold('LOCK outbox.source_receipt');
wait_for_lock('source_receipt');
my $call = begin_erase('stale');
$source->safe_psql('postgres', q{SELECT pg_terminate_backend(pid, 2000) FROM pg_stat_activity WHERE usename = 'sidecar'});
wait_for_lock('source_receipt');
cancel($call);
put($source, 'stale', 'later');
$release->();
is(kept('stale'), 'later|later', 'a request that outlives its caller takes no later event');

shut_out();
$call = begin_erase('unbridged');
sql('SELECT outbox.unbridge()');
$call->finish;
is($result, "log|1|0\nsource||\n", 'a bridge that is removed during the call has confirmed nothing');
let_in();
bridge_to($node, 'postgres', $source);
is(kept('unbridged'), '|', '... and the next one erases the source');

shut_out();
$source->stop;
start_with_clock($source, 600);
put($source, 'step', 'unread');
$source->stop;
start_with_clock($source, 0);
erase_while_shut_out('step');
is(kept('step'), '|', 'the source\'s clock was set back: an unread event is erased');

$node->stop;
start_with_clock($node, 600);
foreach my $id (qw(twice restored))
{
	shut_out();
	erase_while_shut_out($id);
}
$node->stop;
end_lease($source);
$node->append_conf('postgresql.conf', q{timezone = 'Asia/Tokyo'});
start_with_clock($node, 0);
shut_out();
put($source, 'twice', 'unread');
erase_while_shut_out('twice');
is(kept('twice'), '|', 'the sidecar\'s clock was set back: a second call erases an unread event');

sql('SELECT outbox.unbridge()');
bridge_to($node, 'postgres', $source);
catch_up();
is(source_sql($source, 'owner', 'SELECT count(*) FROM outbox.source_erasure'), 11, 'the source records a call once, in whichever time zone');

sql('SELECT outbox.unbridge()');
sql(q{SELECT outbox.erase('order', 'again')});
$_->stop foreach $node, $source;
my $data = $source->data_dir;
rename($data, "$data.old") and rename("$data.copy", $data) or die "rename: $!";
$source->start;
put($source, 'restored', 'later');
$node->start;
bridge_to($node, 'postgres', $source);
is(kept('again'), '|', 'a second call without a bridge does not undo the first one');
is(kept('restored'), 'later|later', 'a restored source is erased as far as before, although it uses the numbers again');

check_no_crash($node);
done_testing();
