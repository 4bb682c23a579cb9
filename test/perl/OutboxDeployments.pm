# OutboxDeployments.pm
#
# The ways in which people run NATS, each as real servers. A deployment is:
#   servers    all of them; the test reads the stream through the first
#   settings   of outbox, without "outbox."; nats_url defaults to the first server's
#   recover    what waits for the servers after their restart, if anything
#   check      what else must hold at the end, if anything

package OutboxDeployments;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use OutboxConnect qw(libnats_is_at_least);
use OutboxDocs qw(blocks);
use OutboxKeys qw(secret_file certificate operator_mode);
use OutboxServer;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT_OK = qw(start_deployments);

my @program;

sub _start { my @options = @_; return OutboxServer->start(@program, monitor => 1, @options) }

# The options for a server whose JetStream block has more members.
sub _jetstream
{
	my ($members, $more) = @_;

	return (jetstream => 0, config => 'jetstream { store_dir: "' . PostgreSQL::Test::Utils::tempdir('store') . "\", $members }\n$more");
}

sub _documented
{
	my ($word) = @_;
	my ($block) = grep { $_->{text} =~ /^$word\b/ } blocks('docs/connecting.md');

	return $block->{text} // croak "docs/connecting.md has no block that begins with $word";
}

sub _login { return (login_file => secret_file("outbox:secret\n")) }

sub _single
{
	my $users = "users: [ { user: admin, password: secret }\n{ user: outbox, password: secret\n" . _documented('permissions') . '} ]';
	my $server = _start(authorization => $users, tool => [qw(--user admin --password secret)]);

	return {
		servers => [$server],
		settings => { _login(), inbox_prefix => '_INBOX_outbox' },
		check => sub { unlike($server->log_content, qr/Violation/, 'the documented permissions cover everything') },
	};
}

sub _cluster
{
	my @servers = OutboxServer->start_cluster(3, @program, monitor => 1);

	return {
		servers => \@servers,
		settings => { nats_url => join(',', map { $_->url } @servers) },
		recover => sub { OutboxNats->await_leader(@servers) },
	};
}

sub _hub_and_leaf
{
	my ($leaf_has_jetstream) = @_;
	my $port = PostgreSQL::Test::Cluster::get_free_port();
	my $remote = "leafnodes { remotes: [ { url: \"nats-leaf://127.0.0.1:$port\" } ] }";
	my $hub = _start(_jetstream('domain: hub', "leafnodes { listen: 127.0.0.1:$port }"));
	my $leaf = _start($leaf_has_jetstream ? _jetstream('domain: leaf', $remote) : (jetstream => 0, config => $remote));

	return {
		servers => [ $hub, $leaf ],
		settings => { nats_url => $leaf->url, jetstream_domain => 'hub' },
		check => $leaf_has_jetstream && sub { is($leaf->monitor('jsz')->{streams}, 0, 'the leaf has no stream of its own') },
	};
}

sub _accounts
{
	my $server = _start(config => _documented('accounts'), tool => [qw(--user admin --password secret)]);

	return { servers => [$server], settings => { _login(), jetstream_api_prefix => 'streams.API.' } };
}

# The second consumer is for the test's own reading.
sub _limits
{
	my $server = _start(_jetstream('limits { max_ack_pending: 8, max_request_batch: 4, duplicate_window: 90s }', <<'CONFIG'), tool => [qw(--user outbox --password secret)]);
accounts { SHOP {
	users: [ { user: outbox, password: secret } ]
	limits { max_connections: 6, max_subscriptions: 4, max_payload: 4096 }
	jetstream { max_mem: 0, max_file: 4MB, max_streams: 1, max_consumers: 2, max_bytes_required: true, disk_max_stream_bytes: 1MB }
} }
CONFIG

	return { servers => [$server], settings => { _login(), stream_config => '{"max_bytes": 1000000}' } };
}

sub _tls
{
	my ($first) = @_;
	my $authority = certificate('DNS:authority');
	my ($own, $client) = map { certificate($_, $authority) } 'IP:127.0.0.1', 'DNS:outbox';
	my $identity = secret_file(slurp_file($client->{cert}) . slurp_file($client->{key}));
	my $server = _start(
		silent => $first,
		tool => [ '--tls-ca', $authority->{cert}, '--tls-identity', $identity, $first ? '--tls-first' : () ],
		authorization => 'users: [ { user: outbox } ], timeout: 60',
		config => qq(tls { cert_file: "$own->{cert}", key_file: "$own->{key}", ca_file: "$authority->{cert}", verify_and_map: true, timeout: 60\n)
		  . ($first ? 'handshake_first: true }' : '}'));

	return {
		servers => [$server],
		settings => { tls_ca_file => $authority->{cert}, tls_cert_file => $client->{cert}, tls_key_file => $client->{key}, $first ? (tls_handshake_first => 'on') : () },
	};
}

sub _operator
{
	my ($config, $credentials) = operator_mode();
	my $file = secret_file($credentials);

	return { servers => [ _start(config => $config, tool => [ '--creds', $file ]) ], settings => { credentials_file => $file } };
}

# Starts all deployments with this nats-server (undef: the one in PATH), and returns them. Each has its name.
sub start_deployments
{
	my ($program) = @_;
	my @table = (
		[ cluster => \&_cluster ],
		[ single => \&_single ],
		[ leaf => \&_hub_and_leaf, 0 ],
		[ leaf_with_jetstream => \&_hub_and_leaf, 1 ],
		[ accounts => \&_accounts ],
		[ limits => \&_limits ],
		[ tls => \&_tls, 0 ],
		[ operator => \&_operator ]);
	my @deployments;

	@program = (program => $program);
	push @table, [ tls_first => \&_tls, 1 ] if defined $program && libnats_is_at_least(3, 9);
	foreach my $row (@table)
	{
		my ($name, $start, @arguments) = @$row;
		my $deployment = { name => $name, %{ $start->(@arguments) } };

		$deployment->{settings}{nats_url} //= $deployment->{servers}[0]->url;
		push @deployments, $deployment;
	}
	return @deployments;
}

1;
