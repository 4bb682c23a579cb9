# OutboxProduction.pm
#
# The setup of docs/production.md, with real servers: a primary and its synchronous standby, three NATS servers
# with TLS and the manual's permissions, a limited stream, a subscription, and both exporters on both servers.
# The database is "shop". Its roles are "app", "operator" and "monitor".
#
#   my $site = OutboxProduction->start;
#   $site->start_traffic;
#   ... an incident, with $site->primary, $site->standby, $site->nats and $site->sql() ...
#   $site->all_is_well('after the incident');
#   $site->finish;

package OutboxProduction;

use strict;
use warnings;

use Carp;
use IPC::Run;
use OutboxCluster;
use OutboxDocs qw(blocks page_text);
use OutboxKeys qw(certificate secret_file);
use OutboxPrometheus;
use OutboxRelease;
use OutboxServer;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(time);

# Each change raises an order's version by one, so the table says which events have committed, and in which order.
my $APPLICATION = <<'SQL';
CREATE TABLE orders (id integer PRIMARY KEY, version bigint NOT NULL DEFAULT 0);
CREATE TABLE handled (n bigint GENERATED ALWAYS AS IDENTITY, id integer, version bigint);
INSERT INTO orders SELECT generate_series(0, 4);

CREATE FUNCTION change_order(which integer) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    changed orders;
BEGIN
    UPDATE orders SET version = version + 1 WHERE id = which RETURNING * INTO changed;
    PERFORM outbox.enqueue('order', which, 'changed', to_jsonb(changed));
    RETURN changed.id || '|' || changed.version;
END $$;

CREATE FUNCTION handle(message outbox.message) RETURNS void
BEGIN ATOMIC
    INSERT INTO handled (id, version)
    VALUES ((message).aggregate_id::integer, ((message).payload ->> 'version')::bigint);
END;
SELECT outbox.subscribe('OUTBOX', 'billing', 'public.handle');
SQL

sub primary { return $_[0]->{primary} }
sub standby { return $_[0]->{standby} }
sub nats { return @{ $_[0]->{nats} } }
sub monitors { return @{ $_[0]->{monitors} } }

# Runs SQL on the primary, as this role or as a superuser.
sub sql
{
	my ($self, $sql, $role) = @_;

	return $self->primary->safe_psql('shop', $sql, extra_params => [ '-U', $role // 'postgres' ]);
}

# Waits until a query is true on the primary, and dies otherwise.
sub await
{
	my ($self, $query) = @_;

	wait_for_query($self->primary, 'shop', $query, timeout => 120,
		explain => sub { diag($self->sql('SELECT * FROM outbox.health()')) });
	return;
}

# Returns the first block of code that matches on a page of docs/.
sub documented
{
	my ($self, $page, $pattern) = @_;
	my ($text) = grep { $_ =~ $pattern } map { $_->{text} } blocks("docs/$page");

	return $text // croak "docs/$page has no block that matches $pattern";
}

# -------------------------------------------------------------------- setup

# Starts the cluster, and returns the lines of postgresql.conf that lead to it.
sub _start_nats
{
	my ($self) = @_;
	my $authority = certificate('DNS:authority');
	my $own = certificate('IP:127.0.0.1', $authority);
	my $permissions = $self->documented('connecting.md', qr/^permissions/);
	my $users = "{ user: admin, password: secret }\n{ user: outbox, password: secret\n$permissions}";
	my @servers = OutboxServer->start_cluster(3,
		program => $self->{nats_server},
		monitor => 1,
		probe => 1,
		authorization => "timeout: 60, users: [ $users ]",
		config => qq(tls { cert_file: "$own->{cert}", key_file: "$own->{key}", timeout: 60 }),
		tool => [ qw(--user admin --password secret --tls-ca), $authority->{cert} ]);
	my $urls = join(', ', map { 'tls://127.0.0.1:' . $_->port } @servers);
	my $login = secret_file("outbox:secret\n");

	$self->{nats} = \@servers;
	return <<"CONF" . $self->documented('connecting.md', qr/^outbox.inbox_prefix/);
outbox.nats_url = '$urls'
outbox.tls_ca_file = '$authority->{cert}'
outbox.login_file = '$login'
outbox.stream_config = '{"max_age": "7d", "max_bytes": "50MB"}'
CONF
}

sub _create_database
{
	my ($self) = @_;
	my ($limit_waits) = page_text('docs/monitoring.md') =~ /`(ALTER ROLE monitor [^`]+)`/ or croak 'not in the manual';

	$self->primary->safe_psql('postgres', 'CREATE DATABASE shop');
	$self->sql($self->documented('streams.md', qr/^ALTER DATABASE shop/));
	$self->sql(<<"SQL");
CREATE EXTENSION outbox;
CREATE ROLE app LOGIN;
CREATE ROLE operator LOGIN;
CREATE ROLE monitor LOGIN IN ROLE pg_monitor;
$limit_waits;
GRANT CREATE ON SCHEMA public TO app;
SELECT outbox.grant_producer('app'), outbox.grant_consumer('app'), outbox.grant_operator('operator');
SQL
	$self->sql($self->documented('monitoring.md', qr/watched_consumers/));
	wait_relay($self->primary, 'shop', timeout => 60);
	$self->sql($APPLICATION, 'app');
	return;
}

# Starts everything. Call it before the first check, because it may skip the file.
#   release        the version to begin with; default: this tree. See install_packages().
#   nats_server    the path of that program; default: the one in PATH
sub start
{
	my ($class, %options) = @_;
	my $self = bless {%options}, $class;

	needs_prometheus();

	# A port stands for a machine, which has its own packages.
	my ($first, $second) = map { $self->{release} ? release_install($self->{release}) : {} } 1 .. 2;
	$self->{primary} = new_cluster('first', install_path => $first->{path}, allows_streaming => 1,
		create_extension => 0, extra => $self->_start_nats . <<'CONF');
listen_addresses = '127.0.0.1'
max_connections = 60
max_worker_processes = 16
shared_buffers = 16MB
wal_keep_size = 64MB
wal_retrieve_retry_interval = 500ms
log_statement = none
CONF
	my @ports = ($self->primary->port, PostgreSQL::Test::Cluster::get_free_port());
	$self->{installs} = { $ports[0] => $first, $ports[1] => $second };
	$self->_create_database;
	$self->add_standby('second');
	$self->{monitors} = [ map { OutboxPrometheus->start($_, @ports) } qw(postgres-exporter sql-exporter) ];
	return $self;
}

# ------------------------------------------------------- the manual's steps

# Replaces the release's files by those of this tree, on one server's machine.
sub install_packages
{
	my ($self, $node) = @_;

	return install_current($self->{installs}{ $node->port });
}

# Makes a synchronous standby from a base backup, on the machine that does not have the primary.
sub add_standby
{
	my ($self, $name) = @_;
	my $primary = $self->primary;
	my ($port) = grep { $_ != $primary->port } keys %{ $self->{installs} };
	my $path = $self->{installs}{$port}{path};
	my $standby = OutboxCluster->new($name, port => $port, $path ? (install_path => $path) : ());

	$primary->backup($name);
	$standby->init_from_backup($primary, $name, has_streaming => 1);
	$standby->append_conf('postgresql.conf',
		sprintf(q{primary_conninfo = 'host=127.0.0.1 port=%d application_name=standby'}, $primary->port));
	$standby->start;
	$self->{standby} = $standby;
	$self->require_standby;
	return;
}

# Lets commits wait for the standby, and returns when that one has caught up.
sub require_standby
{
	my ($self) = @_;

	$self->sql($self->documented('ha.md', qr/synchronous_standby_names = 'standby'/));
	wait_for_query($self->primary, 'shop', $self->documented('ha.md', qr/pg_stat_replication/),
		expected => 'standby|streaming|sync');
	return;
}

# Promotes the standby. The caller has stopped the primary.
sub fail_over
{
	my ($self) = @_;

	check_no_crash($self->primary);
	$self->{primary} = delete $self->{standby};
	$self->primary->promote;
	$self->sql($self->documented('ha.md', qr/synchronous_standby_names = ''/));
	return;
}

# ------------------------------------------------------------------ traffic

# Two writers commit five changes a second each, and find the primary again after an error.
# Their journal has each commit that was confirmed to them.
sub start_traffic
{
	my ($self) = @_;
	my $hosts = join(',', map { "127.0.0.1:$_" } sort keys %{ $self->{installs} });
	my $dir = PostgreSQL::Test::Utils::tempdir('traffic');
	my @with_parent = qw(setpriv --pdeathsig KILL);
	my @command = (@with_parent, 'sh', '-c', 'while :; do "$@"; sleep 0.5; done', 'writer',
		@with_parent, qw(psql -XAtq -f), "$dir/writer.sql", "postgres://app\@$hosts/shop?target_session_attrs=primary");
	my $log = "$PostgreSQL::Test::Utils::log_path/writers_$$.log";
	local $ENV{PGAPPNAME} = 'writer';

	append_to_file("$dir/writer.sql", "SELECT change_order(floor(random() * 5)::integer) \\watch 0.2\n");
	$self->{journal} = "$dir/journal";
	$self->{writers} = [ map { IPC::Run::start(\@command, '<', '/dev/null', '>>', "$dir/journal", '2>>', $log) } 1, 2 ];
	return;
}

# Waits until ten more changes have committed, and the subscription has come that far.
sub await_progress
{
	my ($self) = @_;
	my $committed = $self->sql('SELECT sum(version) FROM orders');

	return $self->await("SELECT count(*) >= $committed + 10 FROM handled");
}

# ------------------------------------------------------------------- checks

# Checks that events flow, and that health(), the alerts and the dashboard come to say so. It needs the traffic.
sub all_is_well
{
	my ($self, $when) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	$self->await_progress;
	$self->await(q{SELECT verdict = 'ok' FROM outbox.health()});
	my $since = time();
	foreach my $monitor ($self->monitors)
	{
		my @complaints;

		$monitor->await_scrapes($since);
		wait_until(60, sub { !(@complaints = $monitor->complaints) }, sub { diag(join("\n", @complaints)) });
		ok(scalar($monitor->panel(qr/./)), "$when: all is well, and no query fails, with " . $monitor->exporter);
	}
	return;
}

# Ends the traffic and the monitoring, and checks that each committed event was handled once and in order.
sub finish
{
	my ($self) = @_;

	$_->stop foreach $self->monitors;
	$_->kill_kill foreach @{ $self->{writers} };
	$self->await(q{SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name = 'writer'});
	$self->await('SELECT outbox.flush()');
	$self->await('SELECT count(*) >= (SELECT sum(version) FROM orders) FROM handled');
	$self->await(q{
		SELECT backlog + unacknowledged = 0 FROM outbox.stream_consumers('OUTBOX') WHERE durable = 'billing'});

	my @committed = split(/\n/, $self->sql('SELECT id, v FROM orders, generate_series(1, version) v ORDER BY id, v'));
	my @handled = split(/\n/, $self->sql('SELECT id, version FROM handled ORDER BY id, n'));
	is_deeply(\@handled, \@committed, 'each of ' . @committed . ' committed events was handled once, and in order');

	# After a lost commit, a writer would get the same version again.
	my %unclaimed = map { $_ => 1 } @committed;
	my @confirmed = slurp_file($self->{journal}) =~ /^(\d+\|\d+)\n/mg or croak 'the journal is empty';
	is_deeply([ grep { !delete $unclaimed{$_} } @confirmed ], [], 'no confirmed commit is lost');
	is_deeply([ map { $_->log_content =~ /^.*Violation.*$/mg } $self->nats ], [], "the manual's permissions suffice");
	check_no_crash($_) foreach grep { defined } $self->primary, $self->standby;
	return;
}

1;
