# outbox.erase() calls a stream read only if it has seen what the stream's leader counts. A scan's consumer may sit on a
# replica that lags: it lacks the newest messages, and still has old ones that the stream's limit has removed.
# A single server is that replica, and the test answers for the leader. consume/lagging_replica.pl has a real cluster.

use strict;
use warnings;

use IO::Select;
use IO::Socket::INET;
use IPC::Run;
use JSON::PP;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;

$nats->tool('create', 'OUTBOX', 'outbox.>');
$nats->tool('publish', 'outbox.other', $_) foreach 1 .. 4;
$nats->write_config(
	config => 'mappings { "$JS.API.STREAM.INFO.OUTBOX": "info", "$JS.API.STREAM.MSG.GET.OUTBOX": "next" }');
$nats->restart;

my $leader = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $nats->port) or die "could not connect: $!";
my $received = '';
my %since_2_11 = (allow_msg_ttl => JSON::PP::false);

print {$leader} "CONNECT {\"verbose\":false}\r\nSUB info 1\r\nSUB next 2\r\n";
my $node = new_cluster('main', nats => $nats);

sub answer
{
	my ($state, $holes) = @_;
	my %info = (
		config => { name => 'OUTBOX', subjects => ['outbox.>'], num_replicas => 3, %since_2_11 },
		cluster => { name => 'c', leader => 'n1', replicas => [ { name => 'n2' } ] });

	return if !IO::Select->new($leader)->can_read(0.05);
	sysread($leader, $received, 65536, length($received)) or die 'the connection was closed';
	while ($received =~ s/^(.*)\n//)
	{
		my $line = $1;

		print {$leader} "PONG\r\n" if $line =~ /^PING/;
		print {$leader} qq(PUB $1 21\r\n{"message":{"seq":5}}\r\n) if $line =~ /^MSG \S+ 2 (\S+)/;
		my ($reply, $asks_for_holes) = $line =~ /^MSG \S+ 1 (\S+) (\d+)/ or next;
		my $json = encode_json({ %info, state => { %$state, $asks_for_holes ? (deleted => $holes) : () } });

		printf {$leader} "PUB %s %d\r\n%s\r\n", $reply, length($json), $json;
	}
	return;
}

# The leader's stream ends at sequence 6, unless $last says otherwise. The replica has 1 to 4.
sub erase
{
	my ($first, $messages, $holes, $last) = @_;
	my $sql = q{SELECT remaining, detail FROM outbox.erase('customer', 'ann') WHERE place = 'stream OUTBOX'};
	my $call = IPC::Run::start([ 'psql', '-XAtq', '-d', $node->connstr('postgres'), '-c', $sql ], '>', \my $result);

	while ($call->pumpable)
	{
		answer({ first_seq => $first, last_seq => $last // 6, messages => $messages }, $holes);
		$call->pump_nb;
	}
	$call->finish;
	return $result;
}

like(erase(1, 6, []), qr/^\|.*counts 6 messages, but has delivered only 4$/,
	'the replica lacks two messages: what remains is unknown');
like(erase(3, 4, []), qr/^\|.*counts 4 messages, but has delivered only 2$/,
	'two that the leader has removed do not make up for them');
like(erase(1, 4, [ 2, 3 ]), qr/^\|.*replica/, 'nor do two that earlier erasures have deleted');
is(erase(1, 4, [ 5, 6 ]), "0|\n", 'the last two were deleted: the stream is read');
is(erase(3, 2, [ 5, 6 ]), "0|\n", '... also if the first two are removed');
like(erase(1, 4, [], 200_000), qr/^\|.*too many gaps/, 'a list of holes over max_payload is not asked for');
%since_2_11 = ();
like(erase(1, 4, [ 2, 3 ]), qr/^\|.*replica/, 'an older leader shows by its next message that the replica lags');

# A real leader confirms the end of a stream whose last message is erased. With so low a max_bytes, each message
# has a block of its own, and nats-server 2.9 lists no holes for an empty block.
my $databases = 0;

foreach my $options ([], map { [ program => $_ ] } $ENV{NEWER_NATS_SERVER} || ())
{
	my @servers = OutboxNats->start_cluster(3, @$options);
	my $db = 'shop' . ++$databases;
	my $url = $servers[0]->url;

	$node->safe_psql(
		'postgres', qq{CREATE DATABASE $db; ALTER DATABASE $db SET outbox.nats_url = '$url';
		ALTER DATABASE $db SET outbox.stream_config = '{"num_replicas": 3, "max_bytes": 120000}'});
	$node->safe_psql($db,
		q{CREATE EXTENSION outbox;
		SELECT outbox.enqueue_text('customer', i::text, 'new', repeat('x', 20000)) FROM generate_series(1, 3) i});
	wait_published($node, $db) or die 'not published';
	is($node->safe_psql($db, "SELECT * FROM outbox.erase('customer', '$_') WHERE place ~ 'stream'"),
		'stream OUTBOX|1|0|', "a cluster erases message $_") foreach 3, 2, 1;
	$node->safe_psql('postgres', "DROP DATABASE $db");
	$_->stop foreach @servers;
}

check_no_crash($node);
done_testing();
