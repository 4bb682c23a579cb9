# "make dist" with all toolchains. A new project in each language installs its file with the manual's commands. It
# enqueues an event into a database that has the kit of the same folder, and handles it from a queue.
# test/t/tools/dist.pl tests the rest.
# Needs dotnet, which it runs itself.

use strict;
use warnings;

use Carp;
use File::Basename qw(basename);
use IPC::Run;
use OutboxBridge;
use OutboxDist;
use OutboxDocs;
use OutboxJava;
use OutboxNode;
use OutboxPython;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'no .NET 10 SDK' if qx(dotnet --list-sdks 2>/dev/null) !~ /^10\./m;
needs_java();
needs_npm();
needs_python();
delete $ENV{PYTHONPATH};

my ($bin) = python_bins();
my ($version) = page_text('outbox.control') =~ /^default_version = '(.*)'/m;
my $work = PostgreSQL::Test::Utils::tempdir('dist');
my $dist = "$work/outbox/dist";

local $ENV{HOME} = local $ENV{DOTNET_CLI_HOME} = $work;
local $ENV{MAVEN_OPTS} = "-Dmaven.repo.local=$ENV{OUTBOX_MAVEN_REPOSITORY} -XX:TieredStopAtLevel=1";
local $ENV{PYTHON} = "$bin/python";
local $ENV{TMPDIR} = PostgreSQL::Test::Utils::tempdir_short();
local @ENV{qw(npm_config_cache npm_config_update_notifier npm_config_audit)} = (npm_cache(), 'false', 'false');
local @ENV{qw(MSBUILDDISABLENODEREUSE UseSharedCompilation DOTNET_CLI_TELEMETRY_OPTOUT)} = (1, 'false', 1);

sub run_in
{
	my ($dir, @command) = @_;
	my $out = '';

	IPC::Run::run([ 'env', '-C', $dir, @command ], '<', \'', '>', \$out, '2>&1') or croak "@command: exit $?: $out";
	return $out;
}

# Runs a page's commands that build and install its library, in a project beside the clone.
sub install_as_in
{
	my ($page, $project) = @_;
	my ($commands) = map { $_->{text} =~ m{^(\.\./outbox/scripts/dist .+)}ms } blocks($page);

	return run_in($project, 'sh', '-ec', $commands // croak("$page does not run scripts/dist"));
}

# ------------------------------------------------------------------ the files

new_repository("$work/outbox", qw(LICENSE clients examples/dotnet/Directory.Build.props));
append_to_file("$work/outbox/clients/$_", 'This is not committed, and does not compile.')
  foreach qw(dotnet/PgOutbox.Abstractions/Producer.cs python/pyproject.toml typescript/package.json);
run_in("$work/outbox", qw(make dist));

my @written = sort map { basename($_) } glob("$dist/*");
my @described = map { /`([^`]+)`/g } page_text('packaging/README.md') =~ /^\| (`[^|]+)\|/mg;

is_deeply(\@written, [ sort map { s/VERSION/$version/r } @described ], 'it writes the files of packaging/README.md');
is_deeply([ sort split(/\n/, run_in($dist, qw(LC_ALL=C sha256sum --check SHA256SUMS))) ],
	[ map { "$_: OK" } grep { $_ ne 'SHA256SUMS' } @written ], 'each has its checksum');

my $source = new_source('source', kit => 0, extra => "listen_addresses = '127.0.0.1'");
my $nats = OutboxNats->start;
my $sidecar = new_cluster('sidecar', nats => $nats, initdb => ['--encoding=UTF8']);

bridge_to($sidecar, 'postgres', $source);

local @ENV{qw(PGHOST PGPORT PGDATABASE PGUSER)} = ('127.0.0.1', $source->port, 'shop', 'owner');
run_in($dist, qw(psql -X -v ON_ERROR_STOP=1 -f outbox-source.sql));
source_sql($source, 'owner', q{
	CREATE TABLE invoices (language text, total integer);
	SELECT outbox.grant_bridge('sidecar');
	SELECT outbox.subscribe_queue('OUTBOX', name, subject => 'outbox.' || name || '.>')
	FROM unnest('{typescript, python, dotnet}'::text[]) name});

# The command enqueues an event, and then works on its language's queue until it is stopped.
sub enqueues_and_handles
{
	my ($language, @command) = @_;
	my $events = "SELECT aggregate_id, event_type FROM outbox.events WHERE aggregate_type = '$language'";
	my $invoices = "SELECT total FROM invoices WHERE language = '$language'";
	my $out = '';
	my $program = IPC::Run::start([ 'env', '-C', "$work/$language", @command ], '<', \'', '>', \$out, '2>&1');
	my $has_handled = wait_for_query($source, 'shop', $invoices, expected => '42');

	$program->kill_kill;
	is(source_sql($source, 'owner', $events), '7|placed', "the library for $language enqueues");
	ok($has_handled, '... and handles the event') or diag($out);
	return;
}

# ----------------------------------------------------------------- TypeScript

system_or_bail('mv', npm_folder('examples/node'), "$work/typescript");
install_as_in('docs/typescript.md', "$work/typescript");
append_to_file("$work/typescript/app.mjs", <<'JS');
import pg from 'pg'
import { Outbox } from 'pg-outbox-client'
import { pgAdapter } from 'pg-outbox-client/pg'

const pool = new pg.Pool()
const outbox = new Outbox(pgAdapter(pool))
const tx = await pool.connect()
await tx.query('BEGIN')
await outbox.enqueue(tx, { aggregateType: 'typescript', aggregateId: 7, eventType: 'placed', payload: { total: 42 } })
await tx.query('COMMIT')
tx.release()

outbox.work('typescript', {
	placed: (event, tx) => tx.query("INSERT INTO invoices VALUES ('typescript', $1)", [event.payload.total]),
}, { timeoutMs: 30_000 })
JS
enqueues_and_handles('typescript', qw(node app.mjs));

# --------------------------------------------------------------------- Python

# The environment beneath it has psycopg.
run_in($work, "$bin/python", qw(-m venv --system-site-packages python));
{
	local $ENV{PATH} = "$work/python/bin:$ENV{PATH}";
	install_as_in('docs/python.md', "$work/python");
}
append_to_file("$work/python/app.py", <<'PYTHON');
import psycopg
from pg_outbox.psycopg import Queue, enqueue

with psycopg.connect() as connection:
    enqueue(connection, "python", "7", "placed", {"total": 42})

queue = Queue("python", psycopg.connect)


@queue.on("placed")
def bill(event, tx):
    tx.execute("INSERT INTO invoices VALUES ('python', %s)", [event.payload["total"]])
PYTHON
enqueues_and_handles('python', qw(bin/pg-outbox app:queue));

# ----------------------------------------------------------------------- .NET

# The class library's project has no package yet. It differs from a web project only in its SDK.
mkdir("$work/dotnet") or die "mkdir: $!";
append_to_file("$work/dotnet/App.csproj", page_text('test/dotnet-packed/Domain/Domain.csproj') =~ s/\.Sdk\K/.Web/r);
append_to_file("$work/dotnet/nuget.config", $_->{text})
  foreach grep { $_->{language} eq 'xml' } blocks('docs/dotnet.md');
install_as_in('docs/dotnet.md', "$work/dotnet");
append_to_file("$work/dotnet/Program.cs", <<'CSHARP');
using Microsoft.EntityFrameworkCore;
using Outbox;
using PgOutbox;

var builder = Host.CreateApplicationBuilder();
builder.Services.AddDbContext<Shop>(options => options.UseNpgsql(args[0]).UseOutbox());
builder.Services.AddOutboxQueue<Shop>("dotnet", queue => queue.On<Placed, Billing>("placed"));
using var host = builder.Build();

using var scope = host.Services.CreateScope();
var db = scope.ServiceProvider.GetRequiredService<Shop>();
var order = new Order { Id = 7 };
db.Orders.Add(order);
db.AddEvent(order, "dotnet", "placed", new Placed(42));
await db.SaveChangesAsync();
await host.RunAsync();

public sealed record Placed(int Total);

public sealed class Billing : IQueueHandler<Shop, Placed>
{
    public Task HandleAsync(Shop db, Placed placed, QueueMessage message, CancellationToken cancellationToken) =>
        db.Database.ExecuteSqlAsync($"INSERT INTO invoices VALUES ('dotnet', {placed.Total})", cancellationToken);
}

public sealed class Order
{
    public int Id { get; set; }
}

public sealed class Shop(DbContextOptions<Shop> options) : DbContext(options)
{
    public DbSet<Order> Orders => Set<Order>();
}
CSHARP
source_sql($source, 'owner', 'CREATE TABLE "Orders" ("Id" integer PRIMARY KEY)');
run_in("$work/dotnet", qw(dotnet add package PgOutbox.EntityFrameworkCore));
run_in("$work/dotnet", qw(dotnet build -p:UseAppHost=false -p:NuGetAudit=false --output built));
enqueues_and_handles('dotnet', qw(dotnet built/App.dll),
	"Host=127.0.0.1;Port=$ENV{PGPORT};Database=shop;Username=owner");

done_testing();
