# The programs of the last release's guides for Python and TypeScript go through the steps of docs/upgrading.md, with
# the extension and with the kit. They handle events before the update, after that of the database, and after that of
# their libraries.
# Needs typescript, whose library it runs.

use strict;
use warnings;

use Carp;
use File::Copy qw(copy);
use IPC::Run;
use OutboxNode;
use OutboxPython;
use OutboxRelease;
use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use OutboxTypescript;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

needs_npm();
needs_python();

my $from = newest_release();
my %install_of = map { $_ => release_install($from) } qw(extension kit);
my $release = "$ENV{OUTBOX_RELEASES}/$from";
my $typescript = typescript_library();
my ($python_bin) = python_bins();
my @blocks = map { $_->{text} } map { released_blocks($from, $_) } qw(docs/python.md clients/python/README.md docs/typescript.md);

# These servers have the default stream and subjects.
my ($subscribe) = map { $_->{text} =~ s/SHOP/OUTBOX/r =~ s/shop\./outbox./r }
  grep { $_->{text} =~ /subscribe_queue/ } released_blocks($from, 'docs/libraries.md');

# The edition that is being updated, its server, and the folder of its application.
my ($edition, $node, $project);

sub sql { my ($query) = @_; return $node->safe_psql('postgres', $query) }

sub printed
{
	my ($pattern) = @_;
	my ($text) = grep { $_ =~ $pattern } @blocks or croak "the guides have no block with $pattern";

	return $text;
}

# ------------------------------------------------------------ the application

# Installs the libraries of the release, or those of this tree.
sub use_libraries
{
	my ($which) = @_;
	my %target_of = (
		pg_outbox => ($which eq 'released' ? "$release/clients/python" : python_library()) . '/src/pg_outbox',
		'node_modules/pg-outbox-client' => $which eq 'released' ? "$typescript/release" : $typescript);

	system_or_bail(qw(ln -sfn), $target_of{$_}, "$project/$_") foreach keys %target_of;
	return;
}

# Starts a command in the project, as the application's role. Returns the process and its log.
sub start
{
	my ($command) = @_;
	my $log = PostgreSQL::Test::Utils::tempdir('log') . '/output';
	my @environment = ("PATH=$python_bin:$ENV{NEWER_NODE_BIN}:$ENV{PATH}", "PYTHONPATH=$project",
		qw(DJANGO_SETTINGS_MODULE=settings PGHOST=127.0.0.1 PGUSER=app), 'PGPORT=' . $node->port);
	my @shell = (qw(setpriv --pdeathsig KILL env -C), $project, @environment, qw(sh -c), "exec $command");

	return (IPC::Run::start(\@shell, '<', '/dev/null', '>', $log, '2>&1'), $log);
}

sub run_or_die
{
	my ($command) = @_;
	my ($process, $log) = start($command);

	$process->finish or croak "$command: " . slurp_file($log);
	return;
}

# Each program has the command of its worker, and that which places an order unless the worker does.
sub programs
{
	my $database = 'app@127.0.0.1:' . $node->port . '/postgres';
	my $port = PostgreSQL::Test::Cluster::get_free_port();
	my ($place, $django) = split(/\n/, printed(qr/outbox_worker/));
	my (undef, $uvicorn, $curl) = split(/\n/, printed(qr/^uvicorn/m) =~ s/8000/$port/gr =~ s/ &$//mr);
	my $patiently = '--retry ' . slack(60) . ' --retry-delay 1 --noproxy 127.0.0.1 --fail';

	return (
		Django => [ $django, $place ],
		FastAPI => [ "env DATABASE_URL=postgresql+asyncpg://$database $uvicorn", $curl =~ s/--retry 5/$patiently/r ],
		Flask => [ "env DATABASE_URL=postgresql+psycopg://$database python -m pg_outbox app:billing", $place ],
		TypeScript => ["env DATABASE_URL=postgresql://$database node --experimental-strip-types app.mts"]);
}

# The two guides have a table of invoices each.
my $INVOICES = '(SELECT total FROM invoices UNION ALL SELECT total FROM shop_invoice) AS invoice WHERE total = 99.5';
my $orders;

sub each_order_is_billed
{
	my ($name) = @_;

	return ok(wait_for_query($node, 'postgres', "SELECT count(*) FROM $INVOICES", expected => $orders), $name);
}

# Starts a program, and places its order. Returns the worker's process and its log.
sub start_program
{
	my ($name) = @_;
	my %commands_of = programs();
	my ($worker, $place) = @{ $commands_of{$name} };
	my @running = start($worker);

	run_or_die($place) if $place;
	$orders++;
	return @running;
}

sub stop
{
	my ($process) = @_;

	$process->signal('TERM');
	$process->finish;
	return;
}

sub check_programs
{
	my ($stage) = @_;

	foreach my $name (qw(Django FastAPI Flask TypeScript))
	{
		my ($worker, $log) = start_program($name);

		each_order_is_billed("$edition, $stage: $name bills its order") or diag(slurp_file($log));
		stop($worker);
	}
	return;
}

# --------------------------------------------------------------- the editions

# Each of these sets up the release, and returns the functions that update and that stop it.
sub set_up_extension
{
	my ($install, $nats) = @_;

	$node = new_cluster('extension', nats => $nats, install_path => $install->{path},
		extra => "listen_addresses = '127.0.0.1'");
	sql('CREATE ROLE app LOGIN');
	sql($_) foreach $subscribe, printed(qr/^CREATE TABLE invoices/m);
	return (sub { update_node($node, $install, 'postgres') }, sub { $node->stop });
}

# The command uses the server that lies beside it.
sub start_sidecar
{
	my ($install, $command, @arguments) = @_;
	my $folder = "$install->{path}/bin";

	unlink("$folder/outbox-sidecar");
	copy($command, $folder) or croak "could not copy $command: $!";
	chmod(oct('755'), "$folder/outbox-sidecar");
	local $ENV{PATH} = "$folder:$ENV{PATH}";
	return OutboxSidecar->start(@arguments);
}

sub set_up_kit
{
	my ($install, $nats) = @_;
	my $volume = PostgreSQL::Test::Utils::tempdir_short() . '/volume';
	my ($bin) = run_command([qw(pg_config --bindir)]);

	$node = new_source('kit', kit => 0, extra => "listen_addresses = '127.0.0.1'");
	sql('ALTER DATABASE postgres OWNER TO owner; GRANT app TO owner');
	source_sql($node, 'owner', $_, 'postgres')
	  foreach release_kit($from), q{SELECT outbox.grant_bridge('sidecar')},
	  $subscribe, printed(qr/^CREATE TABLE invoices/m);

	my $conninfo = source_conninfo($node, 'sidecar', 'postgres');
	my @arguments = ('--source', $conninfo, '--nats', $nats->url, '--data', $volume);
	my $sidecar = start_sidecar($install, "$release/outbox-sidecar", @arguments);
	my $update = sub {
		$sidecar->finish('TERM');
		install_current($install);
		$sidecar = start_sidecar($install, "$bin/outbox-sidecar", @arguments);
		run_kit($node, 'postgres');
	};

	return ($update, sub { $sidecar->finish('TERM'); $node->stop });
}

my %set_up = (extension => \&set_up_extension, kit => \&set_up_kit);
my %version_query = (
	extension => q{SELECT extversion FROM pg_extension WHERE extname = 'outbox'},
	kit => 'SELECT kit FROM outbox.source_version');

foreach my $name (sort keys %set_up)
{
	my $nats = OutboxNats->start;
	my ($update, $stop) = $set_up{$name}->($install_of{$name}, $nats);

	($edition, $project, $orders) = ($name, guide_project(@blocks), 0);
	append_to_file("$project/app.mts", printed(qr/new pg\.Pool/));
	mkdir("$project/node_modules") or die "mkdir: $!";
	symlink("$typescript/node_modules/pg", "$project/node_modules/pg") or die "symlink: $!";
	use_libraries('released');
	sql('GRANT CREATE ON SCHEMA public TO app');
	run_or_die('python manage.py migrate --run-syncdb');

	is(sql($version_query{$edition}), $from, "$edition: the database begins with $from");
	check_programs('before the update');
	$update->();
	is(sql($version_query{$edition}), kit_version(), "$edition: the database is updated");
	check_programs('with the old libraries');

	use_libraries('current');
	check_programs('with the new libraries');

	is(sql("SELECT count(*), (SELECT count(*) FROM outbox.queued_message) FROM $INVOICES"), "$orders|0",
		"$edition: there are as many invoices as orders, and no message is left");
	ok(wait_for_query($node, 'postgres', q{SELECT bool_and(verdict = 'ok') FROM outbox.health()}),
		"$edition: health() is ok") or diag(sql('SELECT * FROM outbox.health()'));
	check_no_crash($node);
	$stop->();
	$nats->stop;
}
done_testing();
