# The forms of URL and the kinds of TLS that other NATS clients work with either work,
# or are refused by name. A peer that falls silent in the handshake holds up nobody.

use strict;
use warnings;

use IO::Select;
use IO::Socket::INET;
use IO::Socket::IP;
use OutboxConnect qw(connects refused use_database libnats_is_at_least);
use OutboxKeys qw(certificate);
use OutboxServer;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use Test::More;

my $authority = certificate('DNS:authority');
my ($by_address, $by_name) = map { certificate($_, $authority) } 'IP:127.0.0.1,IP:::1', 'DNS:localhost';
my @trust = ('--tls-ca', $authority->{cert});
my $plain = OutboxNats->start;
my $node = new_cluster('main', nats => $plain, extra => 'outbox.retry_max_delay = 100ms');
use_node($node);

sub files { my ($own) = @_; return qq(cert_file: "$own->{cert}", key_file: "$own->{key}") }

sub tls_server
{
	my ($members, %options) = @_;

	return OutboxServer->start(%options, config => "tls { timeout: 60, $members }\n" . ($options{config} // ''));
}

sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
ok(wait_published($node, 'postgres', 1), 'an event is published');
use_database($node);

# ---------------------------------------------------------------------- URLs

my $tls = tls_server(files($by_address));
my $port = $plain->port;

connects("nats://$_", "nats://$_") foreach "localhost:$port", map { "127.0.0.1:$port$_" } '/', '/path', '?name=value', '#part';
connects('tls:// with an address', 'tls://127.0.0.1:' . $tls->port . '/', @trust);
connects('nats:// to a server that requires TLS', $tls->url, @trust);
{
	local $ENV{SSL_CERT_FILE} = $authority->{cert};
	connects("the system's authorities", 'tls://127.0.0.1:' . $tls->port);
}
SKIP:
{
	skip 'no IPv6 on loopback', 2 unless IO::Socket::IP->new(LocalHost => '::1', Listen => 1, GetAddrInfoFlags => 0);
	connects('an IPv6 address', OutboxServer->start(host => '[::1]')->url);
	connects('an IPv6 address with TLS', 'tls://[::1]:' . tls_server(files($by_address), host => '[::1]')->port, @trust);
}
like($_->[1], qr/WebSocket/, 'a WebSocket URL is refused by name')
  foreach sqlstates($node, 'postgres', map { "SET outbox.nats_url = '$_'" } 'ws://h', 'nats://h,wss://h');

# ------------------------------------------------------------ how TLS begins

my @refusals = (
	[ 'a domain and a prefix', qr/outbox\.jetstream_domain and outbox\.jetstream_api_prefix exclude each other/, $plain->url, qw(--js-domain a --js-api-prefix b) ],
	[ 'a subject as a domain', qr/outbox\.jetstream_domain is not a single token/, $plain->url, qw(--js-domain $JS.a.API) ],
	[ 'a prefix with a wildcard', qr/outbox\.jetstream_api_prefix is not a subject/, $plain->url, qw(--js-api-prefix a.>) ]);
my $optional = tls_server(files($by_address), config => 'allow_non_tls: true');

if (libnats_is_at_least(3, 8)) { connects('a server where TLS is optional', $optional->url, @trust) }
else { push @refusals, [ 'a server where TLS is optional', qr/allow_non_tls, which needs libnats 3\.8/, $optional->url, @trust ] }
push @refusals,
  [ 'TLS first, to a server that greets first', libnats_is_at_least(3, 9) ? qr/needs a server with handshake_first/ : qr/tls_handshake_first needs libnats 3\.9/,
	$tls->url, @trust, '--tls-first' ];
refused(@refusals);

SKIP:
{
	my $program = $ENV{NEWER_NATS_SERVER} or skip 'NEWER_NATS_SERVER names no newer nats-server', 2;
	my $several = tls_server('certs: [ { ' . files($by_address) . ' }, { ' . files($by_name) . ' } ]', program => $program);
	my $first = tls_server(files($by_address) . ', handshake_first: true', program => $program, silent => 1);

	connects('a server that chooses its certificate by name', 'tls://localhost:' . $several->port, @trust);
	sql("ALTER SYSTEM SET outbox.connect_timeout = '100ms'; ALTER SYSTEM SET outbox.nats_url = 'tls://127.0.0.1:" . $first->port . "'");
	$node->reload;
	ok(wait_for_query($node, 'postgres', q{SELECT bool_or(detail ~ 'turn on outbox.tls_handshake_first') FROM outbox.health()}, timeout => 20),
		'a server with handshake_first: health() names the setting');
}

# ------------------------------------------------------- a handshake that hangs

my $listener = IO::Socket::INET->new(LocalAddr => '127.0.0.1', LocalPort => PostgreSQL::Test::Cluster::get_free_port(), Listen => 64, ReuseAddr => 1)
  or die "could not listen: $!";
my @silent;

# Greets whoever has connected, and then keeps the connection open without another word.
sub greet
{
	local $SIG{PIPE} = 'IGNORE';
	while (IO::Select->new($listener)->can_read(0))
	{
		push @silent, scalar($listener->accept);
		syswrite($silent[-1], qq(INFO {"server_id":"X","max_payload":1000,"tls_required":true}\r\n));
	}
	return scalar(@silent);
}

sql("ALTER SYSTEM SET outbox.connect_timeout = '500ms'; ALTER SYSTEM SET outbox.nats_url = 'nats://127.0.0.1:" . $listener->sockport . "'");
$node->restart;
sql(q{
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.subscribe('OUTBOX', 'app', 'public.handle')});
foreach my $source ('outbox.status()', 'outbox.subscriptions')
{
	ok(wait_until(20, sub { greet(); sql("SELECT last_error FROM $source") =~ /: Timeout/ }), "$source: the handshake times out");
}
ok(wait_until(20, sub { greet() > 10 }), 'attempts go on');
sql("ALTER SYSTEM RESET outbox.connect_timeout; ALTER SYSTEM SET outbox.nats_url = '" . $plain->url . "'");
$node->reload;
ok(wait_state($node, 'postgres', 'active'), 'the relay connects once the URL is corrected');
ok(wait_for_query($node, 'postgres', q{SELECT state = 'active' FROM outbox.subscriptions}), 'and so does the subscription');

check_no_crash($node);
done_testing();
