# OutboxExamples.pm
#
# The setting in which the examples run: their tables and roles, NATS, and PgBouncer
# in transaction mode. Programs connect through PgBouncer, as the role that they are given.
#
#   my ($node, $nats) = start_shop();
#   check_producer('psql', 1, sub { my ($id, $total) = @_; return 'psql', ... });
#   in_both_editions(sub { my ($edition) = @_; check_producer(...) });

package OutboxExamples;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use IPC::Run;
use JSON::PP;
use OutboxBridge;
use OutboxNode;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT = qw(start_shop start_example run_example through_pool messages_of check_producer in_both_editions);
our @EXPORT_OK = qw(find_pooler start_pooler pooler_password);

my $password = 'of the examples';
my $pool_size = 1;
my ($extension, $kit, $edition, @poolers);

sub pooler_password { return $password }

sub find_pooler
{
	my ($program) = grep { -x } map { "$_/pgbouncer" } split(/:/, $ENV{PATH}), '/usr/sbin';

	return $program;
}

# By default each role gets one server connection, so a client inherits whatever the client before it left in the
# session. The last argument can be { pool_size => N, auth_type => 'trust' }. Returns the port.
sub start_pooler
{
	my ($server, $db, @roles) = @_;
	my %opt = (pool_size => $pool_size, auth_type => 'scram-sha-256', ref $roles[-1] ? %{ pop(@roles) } : ());
	my $port = PostgreSQL::Test::Cluster::get_free_port();
	my $dir = PostgreSQL::Test::Utils::tempdir('pgbouncer');
	my $log = "$PostgreSQL::Test::Utils::log_path/pgbouncer_$port.log";

	append_to_file("$dir/users", qq{"$_" "$password"\n}) foreach @roles;
	append_to_file("$dir/pgbouncer.ini", <<"INI");
[databases]
$db = host=@{[ $server->host ]} port=@{[ $server->port ]}
* = host=@{[ $server->host ]} port=@{[ $server->port ]}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $port
unix_socket_dir =
auth_type = $opt{auth_type}
auth_file = $dir/users
pool_mode = transaction
default_pool_size = $opt{pool_size}
ignore_startup_parameters = extra_float_digits
INI
	push @poolers, IPC::Run::start([ 'setpriv', '--pdeathsig', 'KILL', find_pooler(), "$dir/pgbouncer.ini" ],
		'<', '/dev/null', '>', $log, '2>&1');
	wait_until(30, sub { slurp_file($log) =~ /process up/ }) or croak 'PgBouncer does not start: ' . slurp_file($log);
	return $port;
}

# Adds the examples' tables and roles to a database, and starts its PgBouncer.
sub _new_edition
{
	my (%new) = @_;
	my $port = start_pooler($new{node}, $new{db}, qw(shop billing invoicing), $new{owner});

	$new{node}->safe_psql($new{db}, slurp_file(checkout() . "/examples/$_.sql")) foreach qw(schema roles);
	$new{environment} = {
		PGHOST => '127.0.0.1', PGPORT => $port, PGDATABASE => $new{db}, PGPASSWORD => $password, PGSSLMODE => 'disable',
		NATS_URL => $new{nats}->url, PYTHONDONTWRITEBYTECODE => 1 };
	return \%new;
}

# Returns the cluster and NATS. Without PgBouncer, which scripts/test installs, it skips the test file.
# The option pool_size gives each role more server connections.
sub start_shop
{
	my (%opt) = @_;

	$pool_size = $opt{pool_size} // 1;
	plan skip_all => 'no PgBouncer (Debian: pgbouncer)' if !find_pooler();
	my $nats = OutboxNats->start;
	my $node = new_cluster('main', nats => $nats, initdb => [ '--encoding=UTF8', '--locale=C' ],
		extra => 'max_worker_processes = 16');

	$extension = _new_edition(name => 'extension', node => $node, db => 'postgres', owner => 'postgres', nats => $nats);
	$edition = $extension;
	return ($node, $nats);
}

# The kit is on a server without the library. Its sidecar is a database of the extension's server, with its own NATS.
sub _start_kit
{
	my $nats = OutboxNats->start;
	my $source = new_source('source', initdb => [ '--encoding=UTF8', '--locale=C' ]);

	$extension->{node}->safe_psql('postgres',
		"CREATE DATABASE sidecar; ALTER DATABASE sidecar SET outbox.nats_url = '" . $nats->url . "'");
	$extension->{node}->safe_psql('sidecar', 'CREATE EXTENSION outbox');
	bridge_to($extension->{node}, 'sidecar', $source);
	return _new_edition(name => 'kit', node => $source, db => 'shop', owner => 'owner', nats => $nats);
}

# Runs checks with the extension and then with the kit. Meanwhile, the functions below use that edition.
# The checks get a hash with its name, node, db, owner and nats, and the environment of its programs.
sub in_both_editions
{
	my ($checks) = @_;

	subtest('with the extension', $checks, $extension);
	$kit //= _start_kit();
	$edition = $kit;
	subtest('with the kit', $checks, $kit);
	$edition = $extension;
	return;
}

sub _sql { my ($sql) = @_; return $edition->{node}->safe_psql($edition->{db}, $sql) }

# Starts a program as a role, and returns its IPC::Run handle. Its output grows in $$out and $$err.
sub start_example
{
	my ($role, $out, $err, @command) = @_;
	my %environment = %{ $edition->{environment} };
	local @ENV{ 'PGUSER', keys %environment } = ($role, values %environment);

	return IPC::Run::start(\@command, '<', '/dev/null', '>', $out, '2>', $err, IPC::Run::timeout(slack(120)));
}

# Runs a program as a role, and returns whether it succeeded, its output and its errors.
sub run_example
{
	my ($role, @command) = @_;
	my ($out, $err) = ('', '');
	my $ok = start_example($role, \$out, \$err, @command)->finish;

	return ($ok, $out, $err);
}

# Runs SQL as a new client of the pool of shop.
sub through_pool
{
	my ($sql) = @_;
	my ($ok, $out, $err) = run_example('shop', 'psql', '-XqAt', '-c', $sql);

	croak "$sql: $err" if !$ok;
	chomp($out);
	return $out;
}

# Waits until all events are published, and returns the messages of one aggregate.
sub messages_of
{
	my ($type, $id) = @_;

	is(_sql("SELECT outbox.flush('" . slack(60) . " s')"), 't', "the events of $type $id are published");
	return $edition->{nats}->dump('OUTBOX', "outbox.$type.$id.>");
}

sub _counts { return _sql('SELECT (SELECT count(*) FROM orders), (SELECT count(*) FROM outbox.events)') }

# Checks an order that succeeds and one that fails. $command returns the command line for an id and a total.
# With "traced", the producer passes TRACEPARENT on.
sub check_producer
{
	my ($name, $id, $command, %opt) = @_;
	local $ENV{TRACEPARENT} = sprintf('00-%032x-b7ad6b7169203331-01', $id);
	my ($ok, $out, $err) = run_example('shop', $command->($id, '9.50'));

	ok($ok, "$name: places an order") or return diag("$out$err");
	is(through_pool(q{SELECT current_setting('outbox.traceparent', true)}),
		'', "$name: leaves no trace context for the pool's next client");

	my @messages = messages_of('order', $id);
	is_deeply([ map { [ $_->{subject}, decode_json($_->{payload}) ] } @messages ],
		[ [ "outbox.order.$id.placed", { id => $id, total => 9.5 } ] ], "$name: the stream has its event once");
	is($messages[0]{headers}{'ce-producer'}, $name, "$name: the event has its header");
	is($messages[0]{headers}{traceparent}, $ENV{TRACEPARENT}, "$name: the event has its trace context") if $opt{traced};
	like($out, qr/\Q$messages[0]{msg_id}\E/, "$name: knows the event's id");

	my $before = _counts();
	delete $ENV{TRACEPARENT};
	($ok, $out, $err) = run_example('shop', $command->(100 + $id, '-1'));
	ok(!$ok, "$name: fails for an order that is refused");
	like($err, qr/orders_total_check/, "$name: shows the database's error");
	is(_counts(), $before, "$name: leaves neither order nor event");
	return;
}

END
{
	# The exit code of the test must outlast the wait for PgBouncer. A TERM would make it wait for its clients.
	local $? = 0;
	foreach my $pooler (@poolers)
	{
		$pooler->signal('KILL');
		$pooler->finish;
	}
}

1;
