# The Python library installs outside the checkout, from its wheel and from a git URL, and brings no other package.
# Each installation takes an event from enqueue() through NATS to the effect of a handler.

use strict;
use warnings;

use Carp;
use IPC::Run;
use OutboxDist;
use OutboxPython;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_python();
delete $ENV{PYTHONPATH};

my ($bin) = python_bins();
my $work = PostgreSQL::Test::Utils::tempdir('install');
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "listen_addresses = '127.0.0.1'");

local $ENV{HOME} = $work;
local @ENV{qw(PGHOST PGPORT PGDATABASE)} = ('127.0.0.1', $node->port, 'postgres');

sub run_in
{
	my ($dir, @command) = @_;
	my $out = '';

	IPC::Run::run([ 'env', '-C', $dir, @command ], '<', \'', '>', \$out, '2>&1') or croak "@command: exit $?: $out";
	return $out;
}

sub sql { my ($query) = @_; return $node->safe_psql('postgres', $query) }

sub files_of_admin
{
	my ($folder) = @_;
	my @files = sort split(/\n/, run_in("$folder/pg_outbox/django_admin", qw(find templates static -type f)));

	return @files;
}

new_repository("$work/repository", 'clients/python');
run_in($work, "PYTHON=$bin/python", qw(repository/scripts/dist python));

sql('CREATE EXTENSION IF NOT EXISTS outbox');
my $version = sql(q{SELECT extversion FROM pg_extension WHERE extname = 'outbox'});
my %source_of = (
	wheel => "$work/repository/dist/pg_outbox_client-$version-py3-none-any.whl",
	git => "git+file://$work/repository#subdirectory=clients/python");

append_to_file("$work/shop.py", <<'PYTHON');
import sys
from dataclasses import dataclass
from decimal import Decimal

import psycopg

from pg_outbox import Event
from pg_outbox.psycopg import Queue, enqueue

billing = Queue("billing", psycopg.connect)


@dataclass
class Placed:
    total: Decimal


@billing.on("placed")
def bill(event: Event[Placed], connection):
    connection.execute("INSERT INTO invoices VALUES (%s, %s)", [event.aggregate_id, event.payload.total])


if __name__ == "__main__":
    with psycopg.connect() as connection:
        enqueue(connection, "order", sys.argv[1], "placed", Placed(Decimal("99.50")))
PYTHON
sql(q{CREATE TABLE invoices (order_id text, total numeric); SELECT outbox.subscribe_queue('OUTBOX', 'billing')});

foreach my $way (sort keys %source_of)
{
	my $venv = "$work/$way";

	# The environment beneath it has pip, hatchling and psycopg, so nothing is downloaded.
	run_in($work, "$bin/python", qw(-m venv --without-pip --system-site-packages), $venv);
	like(run_in($work, "$venv/bin/python", qw(-m pip install --no-index --no-build-isolation), $source_of{$way}),
		qr/^Successfully installed pg.outbox.client-\Q$version\E$/m, "$way: pip installs the project's version");
	my ($packages) = glob("$venv/lib/python3.*/site-packages");
	my ($info) = glob("$packages/*.dist-info");

	unlike(slurp_file("$info/METADATA"), qr/^Requires-Dist:(?!.*; extra ==)/m, '... which needs no other package');
	ok(-f "$packages/pg_outbox/py.typed" && -s "$info/licenses/LICENSE", '... and has its types and its licence');
	is_deeply([ files_of_admin($packages) ], [ files_of_admin(python_library() . '/src') ],
		"... and the templates and the style of the admin's page");
	is(run_in($work, "PYTHONPATH=$packages", "$bin/python", '-S', '-c', 'import pg_outbox'), '',
		'... and imports with only the standard library');

	run_in($work, "$venv/bin/python", 'shop.py', $way);
	ok(within(slack(60), sub { sql('SELECT count(*) FROM outbox.queued_message') == 1 }), '... an event arrives');
	is(run_in($work, "$venv/bin/pg-outbox", qw(shop:billing --until-idle)), '', '... the command exits in silence');
	is(sql("SELECT total FROM invoices WHERE order_id = '$way'"), '99.50', '... and has handled the event');
}
check_no_crash($node);
done_testing();
