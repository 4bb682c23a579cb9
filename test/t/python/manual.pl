# The code and the commands of docs/python.md lead to a handled event, as printed, and its test passes without NATS.
# install.pl covers the ways to install.

use strict;
use warnings;

use Carp;
use File::Path qw(make_path);
use IPC::Run;
use OutboxDocs;
use OutboxPython;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

needs_python();

my ($bin) = python_bins();
my $project = PostgreSQL::Test::Utils::tempdir('project');
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "listen_addresses = '127.0.0.1'");
my @blocks = map { $_->{text} } blocks('docs/python.md');

# What the page expects an application to have.
my %files = (
	'manage.py' => <<'PYTHON', 'settings.py' => <<'PYTHON', 'shop/models.py' => <<'PYTHON', 'models.py' => <<'PYTHON');
from django.core.management import execute_from_command_line
execute_from_command_line()
PYTHON
INSTALLED_APPS = ["pg_outbox", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "TEST": {"NAME": "postgres"}}}
PYTHON
from django.db import models
class Order(models.Model):
    total = models.DecimalField(max_digits=12, decimal_places=2)
class Invoice(models.Model):
    order_id = models.IntegerField()
    total = models.DecimalField(max_digits=12, decimal_places=2)
PYTHON
from decimal import Decimal
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)
    total: Mapped[Decimal]
class Order(Base):
    __tablename__ = "shop_order"
class Invoice(Base):
    __tablename__ = "shop_invoice"
    order_id: Mapped[int]
PYTHON

sub sql { my ($query) = @_; return $node->safe_psql('postgres', $query) }

sub printed
{
	my ($pattern) = @_;
	my ($text) = grep { $_ =~ $pattern } @blocks or croak "the page has no block with $pattern";

	return $text;
}

sub in_project
{
	my ($command) = @_;

	return [ qw(setpriv --pdeathsig KILL env -C), $project, "PATH=$bin:$ENV{PATH}", qw(sh -c), "exec $command" ];
}

sub run_ok
{
	my ($command, $name) = @_;
	my $out = '';

	return ok(IPC::Run::run(in_project($command), '<', \'', '>&', \$out), $name) || diag($out);
}

# Starts a server or a worker. The order with this id must get its invoice after the command, which places it.
sub check_first_event
{
	my ($name, $id, $server, $command) = @_;
	my $out = '';
	my $process = IPC::Run::start(in_project($server), '<', \'', '>&', \$out);

	run_ok($command, "$name: an order is placed");
	ok(wait_for_query($node, 'postgres', "SELECT array_agg(total) = '{99.50}' FROM shop_invoice WHERE order_id = $id"),
		"$name: it gets one invoice");
	$process->signal('TERM');
	$process->finish;
	unlike($out, qr/Traceback|ERROR/, "$name: SIGTERM ends the worker without an error");
	return;
}

make_path("$project/shop");
%files = (%files, 'shop/__init__.py' => '', map { /\A# (\S+\.py)\n/ ? ($1 => $_) : () } @blocks);
append_to_file("$project/$_", $files{$_}) foreach keys %files;
sql('CREATE EXTENSION IF NOT EXISTS outbox; CREATE ROLE app LOGIN CREATEDB; GRANT CREATE ON SCHEMA public TO app');
sql(printed(qr/subscribe_queue/));

# Only the application may connect as its role.
sub as_application
{
	my ($command) = @_;

	return 'env PGHOST=127.0.0.1 PGPORT=' . $node->port . " PGUSER=app DJANGO_SETTINGS_MODULE=settings $command";
}

my ($place, $worker) = split(/\n/, printed(qr/outbox_worker/));

run_ok(as_application('python manage.py migrate --run-syncdb'), 'Django creates the tables');
check_first_event('Django', 1, as_application($worker), as_application($place));

my ($http_port, $server) = (PostgreSQL::Test::Cluster::get_free_port(), '127.0.0.1:' . $node->port);
my ($export, $uvicorn, $curl) =
  split(/\n/, printed(qr/^uvicorn/m) =~ s/8000/$http_port/gr =~ s{localhost/shop}{$server/postgres}r =~ s/ &$//mr);

check_first_event('FastAPI', 2, ($export =~ s/^export/env/r) . " $uvicorn",
	$curl =~ s/--retry 5/--retry @{[ slack(60) ]} --retry-delay 1 --noproxy 127.0.0.1 --fail/r);

$nats->stop;
run_ok(as_application('python -m pytest -q --reuse-db shop'), "the page's test passes without NATS");
is(sql('SELECT count(*) FROM shop_invoice'), 2, '... and leaves no invoice');
check_no_crash($node);
done_testing();
