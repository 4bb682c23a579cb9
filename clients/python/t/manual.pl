# The code and the commands of docs/python.md lead to a handled event, as printed, and its test passes without NATS.
# So do the frameworks of the library's README. The last release's page runs too,
# because its programs must keep working.
# install.pl covers the ways to install, recipes.pl the recipes, and test/t/update/guide_programs.pl an update.

use strict;
use warnings;

use Carp;
use File::Path qw(make_path);
use IPC::Run;
use OutboxDocs qw(:DEFAULT library_set_up);
use OutboxPython;
use OutboxRelease qw(newest_release released_blocks);
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

needs_python();

my ($bin) = python_bins();
my $nats = OutboxNats->start;
my $set_up = library_set_up();
my $node = new_cluster('main', nats => $nats, extra => "listen_addresses = '127.0.0.1'\n$set_up->{settings}");
my $server = '127.0.0.1:' . $node->port;
my $orders = 0;

# The page that is being checked, and the folder with its files.
my (@blocks, $project);

# conda-forge has no django-tenants.
my $tenants = <<'PYTHON';
from contextlib import contextmanager
schemas = []
@contextmanager
def schema_context(schema):
    schemas.append(schema)
    yield
PYTHON
my $test_of_hook = <<'PYTHON';
def test_the_hook_chooses_the_tenant(db):
    from django_tenants.utils import schemas
    billing.deliver("order", 43, "placed", {"total": "1"}, headers={"tenant": "acme"})
    assert schemas == ["acme"]
PYTHON

my $test_of_handlers = <<'PYTHON';
def test_an_order_is_cancelled_and_a_parcel_is_not(db):
    Invoice.objects.create(order_id=44, total=1)
    with pytest.raises(LookupError):
        billing.deliver("parcel", 44, "cancelled", {})
    billing.deliver("order", 44, "cancelled", {})
    assert not Invoice.objects.filter(order_id=44)
def test_a_receipt_has_a_derived_id(db):
    billing.deliver("order", 44, "paid", {}, event_id=UUID(int=1))
    assert [event.id.hex for event in enqueued_events()] == [md5(f"billing receipt {UUID(int=1)}".encode()).hexdigest()]
PYTHON
my $imports = <<'PYTHON';
from hashlib import md5
from uuid import UUID
import pytest
from pg_outbox.django import enqueue, enqueued_events
from shop.models import Invoice
from shop.outbox_handlers import billing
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

# Starts a server or a worker. The order that the command places must get its invoice.
sub check_first_event
{
	my ($name, $worker, $command) = @_;
	my ($id, $out) = (++$orders, '');
	my $process = IPC::Run::start(in_project($worker), '<', \'', '>&', \$out);

	run_ok($command, "$name: an order is placed");
	ok(wait_for_query($node, 'postgres', "SELECT array_agg(total) = '{99.50}' FROM shop_invoice WHERE order_id = $id"),
		"$name: it gets one invoice");
	$process->signal('TERM');
	$process->finish;
	unlike($out, qr/Traceback|ERROR/, "$name: SIGTERM ends the worker without an error");
	return;
}

# Only the application may connect as its role.
sub as_application
{
	my ($command) = @_;

	return 'env PGHOST=127.0.0.1 PGPORT=' . $node->port . " PGUSER=app DJANGO_SETTINGS_MODULE=settings $command";
}

# Writes the page's files into a new project.
sub open_page
{
	@blocks = map { $_->{text} } @_;
	$project = guide_project(@blocks);
	make_path("$project/django_tenants");
	append_to_file("$project/django_tenants/utils.py", $tenants);
	append_to_file("$project/test_hook.py",
		"from shop.outbox_handlers import billing\n" . printed(qr/schema_context/) . $test_of_hook);
	return;
}

sub check_programs
{
	my ($page) = @_;
	my ($place, $worker) = split(/\n/, printed(qr/outbox_worker/));
	my $http_port = PostgreSQL::Test::Cluster::get_free_port();
	my ($export, $uvicorn, $curl) =
	  split(/\n/, printed(qr/^uvicorn/m) =~ s/8000/$http_port/gr =~ s{localhost/shop}{$server/postgres}r =~ s/ &$//mr);

	run_ok(as_application('python manage.py migrate --run-syncdb'), "$page: Django creates the tables") if !$orders;
	check_first_event("$page, Django", as_application($worker), as_application($place));
	check_first_event("$page, FastAPI", ($export =~ s/^export/env/r) . " $uvicorn",
		$curl =~ s/--retry 5/--retry @{[ slack(60) ]} --retry-delay 1 --noproxy 127.0.0.1 --fail/r);
	return;
}

sub check_flask
{
	my ($place) = split(/\n/, printed(qr/outbox_worker/));
	my ($arguments) = page_text('clients/python/README.md') =~ /`pg-outbox (app:billing[^`]*)`/;

	check_first_event('Flask',
		"env DATABASE_URL=postgresql+psycopg://app\@$server/postgres python -m pg_outbox $arguments",
		as_application($place));
	return;
}

sub check_probes
{
	my $port = PostgreSQL::Test::Cluster::get_free_port();
	my ($command, @probes) = split(/\n/, printed(qr/--probe-address/) =~ s/8080/$port/gr =~ s/0\.0\.0\.0/127.0.0.1/r);
	my $arguments = $command =~ s/^pg-outbox | &$//gr;
	my $url = "postgresql+psycopg://app\@$server/postgres";
	my $out = '';
	my $worker = IPC::Run::start(in_project("env DATABASE_URL=$url python -m pg_outbox $arguments"), '>&', \$out);

	run_ok(s/--retry 5/--retry @{[ slack(60) ]} --retry-delay 1/r . ' --noproxy 127.0.0.1', 'a probe succeeds')
	  foreach @probes;
	$worker->signal('TERM');
	ok($worker->finish, '... and the worker stops') or diag($out);
	return;
}

sub check_handlers
{
	append_to_file("$project/test_handlers.py",
		$imports . printed(qr/derive_id\("billing/) . printed(qr/aggregate_type=/) . $test_of_handlers);
	run_ok(as_application('python -m pytest -q --reuse-db test_handlers.py'), "the page's further handlers work");
	return;
}

sub check_tests
{
	my ($page) = @_;

	run_ok(as_application('python -m pytest -q --reuse-db shop'), "$page: its test passes without NATS");
	run_ok(as_application('python -m pytest -q --reuse-db test_hook.py'), '... its hook runs');
	is(sql('SELECT count(*) FROM shop_invoice'), $orders, '... and no invoice is left');
	return;
}

my %blocks_of = (
	'the page' => [ blocks('docs/python.md'), blocks('clients/python/README.md') ],
	'the released page' => [ map { released_blocks(newest_release(), $_) } 'docs/python.md', 'clients/python/README.md' ]);

sql('CREATE EXTENSION IF NOT EXISTS outbox; CREATE ROLE app LOGIN CREATEDB; GRANT CREATE ON SCHEMA public TO app');
sql($set_up->{migration});
foreach my $page (sort keys %blocks_of)
{
	open_page(@{ $blocks_of{$page} });
	check_programs($page);
	next if $page ne 'the page';
	check_flask();
	check_probes();
}
$nats->stop;
sql(page_text('docs/python.md') =~ /`(SELECT outbox\.grant_reader[^`]*)`/);
foreach my $page (sort keys %blocks_of)
{
	open_page(@{ $blocks_of{$page} });
	check_tests($page);
	check_handlers() if $page eq 'the page';
}
check_no_crash($node);
done_testing();
