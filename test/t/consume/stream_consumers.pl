# outbox.stream_consumers() shows how far each durable consumer of a stream is behind, or says why it cannot.

use strict;
use warnings;

use IO::Socket::INET;
use JSON::PP;
use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', initdb => [ '--encoding=UTF8', '--locale=C' ], extra => 'outbox.workers = 0');
use_node($node);
sql(join('', map { "CREATE ROLE $_; SELECT outbox.grant_$_('$_');" } qw(monitor operator producer consumer reader)));

sub connect_to
{
	my ($url) = @_;

	sql("ALTER SYSTEM SET outbox.nats_url = '$url'");
	return $node->restart;
}

sub add_consumer
{
	my ($nats, $name, %config) = @_;
	my $request = { stream_name => 'S', config => { durable_name => $name, ack_policy => 'explicit', %config } };

	return $nats->api("CONSUMER.DURABLE.CREATE.S.$name", JSON::PP->new->encode($request));
}

# Takes the consumer's next message, and gives this answer to it, if any.
sub take
{
	my ($nats, $name, $answer) = @_;
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $nats->port) or die "could not connect: $!";
	my $inbox = OutboxNats->new_inbox;
	my $reply;

	print {$socket} qq{CONNECT {"verbose":false}\r\nSUB $inbox 1\r\nPUB \$JS.API.CONSUMER.MSG.NEXT.S.$name $inbox 0\r\n\r\n};
	($reply) = (readline($socket) // die 'no message') =~ /^MSG \S+ 1 (\$JS\S+)/ until $reply;
	return if !$answer;
	print {$socket} "PUB $reply $inbox 4\r\n$answer\r\n";
	1 until (readline($socket) // die 'no confirmation') =~ /^MSG $inbox/;
	return;
}

sub shows
{
	my ($columns, $name, $expected, $test) = @_;
	my $query = "SELECT $columns FROM outbox.stream_consumers('S') WHERE durable = '$name'";

	return ok(wait_for_query($node, 'postgres', $query, expected => $expected), $test);
}

sub refusal { return error_of("\\set VERBOSITY verbose\nSELECT * FROM outbox.stream_consumers($_[0])") }

my @programs = (undef, grep { defined } @ENV{qw(NATS_SERVER_2_10 NEWER_NATS_SERVER)});
my $figures = 'filter, backlog, unacknowledged, redelivered, ack_floor, last_activity IS NULL, error';
my $nats;
foreach my $program (@programs)
{
	$nats->stop if $nats;
	$nats = OutboxNats->start(program => $program);
	my $version = '2.' . $nats->minor_version;

	connect_to($nats->url);
	like(refusal(q{'S'}), qr/42704: stream "S" does not exist/, "$version: a missing stream is an error");
	$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"], "max_consumers": 2000}');
	is(sql(q{SELECT count(*) FROM outbox.stream_consumers('S')}), 0, "$version: no consumer, no row");
	$nats->tool('publish', $_, 'x') foreach ('s.order') x 6, 's.other';
	add_consumer($nats, 'all');
	add_consumer($nats, 'billing', filter_subject => 's.order', ack_wait => 3_600_000_000_000);
	$nats->api('CONSUMER.CREATE.S',
		'{"stream_name": "S", "config": {"ack_policy": "explicit", "inactive_threshold": 3600000000000}}');
	my $began = sql('SELECT now()');
	take($nats, 'billing', $_) foreach '+ACK', '-NAK', undef, undef;

	is(sql(q{SELECT durable FROM outbox.stream_consumers('S')}), "all\nbilling", "$version: only durable consumers");
	shows($figures, 'all', '>|7|0|0|0|t|', "$version: a consumer that has never read");
	shows($figures, 'billing', 's.order|3|2|1|1|f|', "$version: a consumer that has stopped reading");
	shows("last_activity BETWEEN '$began' AND now()", 'billing', 't', "$version: and when it stopped");
	next if $nats->minor_version < 10;
	add_consumer($nats, 'two', filter_subjects => [qw(s.other s.x.>)]);
	shows('filter, backlog', 'two', 's.other s.x.>|1', "$version: several filters");
}

# ---------------------------------------------------------------- callers

my $count = q{SELECT count(*) FROM outbox.stream_consumers('S')};
my $consumers = sql($count);
is(sql("SET ROLE $_; BEGIN READ ONLY; $count"), $consumers, "$_ may ask") foreach qw(monitor operator pg_monitor);
like(error_of("SET ROLE $_; $count"), qr/permission denied/, "$_ may not") foreach qw(producer consumer reader);
like(refusal($_), qr/22023: /, "$_ is no name")
  foreach 'NULL', q{''}, q{'S.all'}, q{'*'}, q{'S x'}, q{E'S\r\n'}, q{repeat('x', 256)};

sql(q{CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.subscribe('S', 'ours', 'public.handle')});
shows('backlog, unacknowledged, ack_floor', 'ours', '0|0|7', "a subscription's consumer is listed too");
sql(q{SELECT outbox.unsubscribe('S', 'ours')});

add_consumer($nats, 'zé€', description => "a\0b");
sql(q{CREATE DATABASE latin TEMPLATE template0 ENCODING 'LATIN1'});
is(sql_in('latin', q{CREATE EXTENSION outbox; SET client_encoding = 'UTF8';
	SELECT max(durable) FROM outbox.stream_consumers('S')}), 'zé%E2%82%AC', 'a name that the encoding cannot hold');

$consumers = sql($count);
add_consumer($nats, "many$_", mem_storage => JSON::PP::true) foreach 1 .. 1030;
is(sql($count), $consumers + 1030, 'more consumers than one page of names holds');
add_consumer($nats, "long$_", mem_storage => JSON::PP::true, filter_subject => 's.' . 'x' x 4000) foreach 1 .. 260;
like(refusal(q{'S'}), qr/54000: /, 'a list that is too long is refused, and not cut');

# ---------------------------------------------------------------- trouble

sql(q{ALTER SYSTEM SET outbox.connect_timeout = '60s'});
$node->restart;
$nats->freeze;
like(error_of("SET statement_timeout = '500ms'; $count"), qr/statement timeout/, 'a call that hangs can be cancelled');
ok(wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'outbox replay'},
	timeout => 5), 'and its worker ends');
$nats->kill9;
sql('ALTER SYSTEM RESET outbox.connect_timeout');
like(refusal(q{'S'}), qr/38000: could not list/, 'without NATS, the call fails');

my %denied = (names => 'CONSUMER.NAMES.S', consumer => 'CONSUMER.INFO.S.all', stream => 'STREAM.INFO.S',
	list => 'CONSUMER.LIST.S');
my @users = map { qq({user: $_, password: x, permissions: {publish: {deny: "\$JS.API.$denied{$_}"}}}) } keys %denied;
$nats = OutboxNats->start(authorization => 'users: [{user: test, password: x}, ' . join(', ', @users) . ']',
	config => 'no_auth_user: test');
$nats->tool('create', 'S', 's.>');
add_consumer($nats, 'all');
foreach my $user (qw(names consumer stream))
{
	connect_to("nats://$user:x\@127.0.0.1:" . $nats->port);
	like(refusal(q{'S'}), qr/42501: .*\$JS\.API\.\Q$denied{$user}\E/s, "the missing $denied{$user} is named");
}
connect_to('nats://list:x@127.0.0.1:' . $nats->port);
is(sql($count), 1, 'CONSUMER.LIST, whose answers are large, is not used');

# ---------------------------------------------------------------- a cluster

my @cluster = OutboxNats->start_cluster(3, monitor => 1);
$cluster[0]->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"], "num_replicas": 3}');
$cluster[0]->tool('publish', 's.order', 'x');
add_consumer($cluster[0], 'replicated');
add_consumer($cluster[0], 'single', num_replicas => 1);
connect_to(join(',', map { $_->url } @cluster));
shows('backlog, error', $_, '1|', "in a cluster, the $_ consumer has its figures") foreach qw(replicated single);
$_->stop foreach grep { $_->monitor('jsz')->{consumers} == 2 } @cluster;
shows('backlog, error IS NOT NULL', 'single', '|t', 'a consumer that is offline has an error in place of figures');
shows('backlog, error', 'replicated', '1|', 'and hides no other');

check_no_crash($node);
done_testing();
