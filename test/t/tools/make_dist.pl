# "make dist" with all toolchains. A new project in each language installs its file with the manual's commands. It
# enqueues an event into a database that has the kit of the same folder, and handles it from a queue.
# The sidecar's extension is built from the source archive. .NET is left out where it cannot be tested.
# dist.pl tests the rest.

use strict;
use warnings;

use Carp;
use File::Basename qw(basename);
use File::Path qw(make_path);
use IPC::Run;
use OutboxBridge;
use OutboxCopies;
use OutboxDist;
use OutboxDocs;
use OutboxGo;
use OutboxJava;
use OutboxNode;
use OutboxPython;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_go();
needs_java();
needs_npm();
needs_python();
delete $ENV{PYTHONPATH};

my $install = private_install() or plan skip_all => 'this build of PostgreSQL cannot be copied';
my ($dotnet_lacks) = run_command([ checkout() . '/clients/dotnet/tasks/check', 'dist' ]);
my $has_dotnet = !$dotnet_lacks && ($ENV{OUTBOX_TEST_WITHOUT} // '') !~ /\bdotnet\b/;
my ($bin) = python_bins();
my ($version) = page_text('outbox.control') =~ /^default_version = '(.*)'/m;
my $work = PostgreSQL::Test::Utils::tempdir('dist');
my $dist = "$work/outbox/dist";

link_maven_downloads("$work/maven");
local $ENV{GOPROXY} = go_downloads();
local @ENV{qw(GOPATH GOMODCACHE)} = ("$work/gopath", "$work/modules");
local @ENV{qw(GOSUMDB GOFLAGS)} = ('off', "$ENV{GOFLAGS} -modcacherw");
local $ENV{HOME} = local $ENV{DOTNET_CLI_HOME} = $work;
local $ENV{MAVEN_OPTS} = "-Dmaven.repo.local=$work/maven -XX:TieredStopAtLevel=1";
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

# Returns a page's first block of code in that language.
sub first_block
{
	my ($page, $language) = @_;
	my ($block) = grep { $_->{language} eq $language } blocks($page);

	return $block->{text};
}

# ------------------------------------------------------------------ the files

sub check_files
{
	my ($name) = @_;
	my @written = sort map { basename($_) } glob("$dist/*");
	my @described = grep { $has_dotnet || !/\.nupkg$/ }
	  map { /`([^`]+)`/g } page_text('packaging/README.md') =~ /^\| (`[^|]+)\|/mg;

	is_deeply(\@written, [ sort map { s/VERSION/$version/r } @described ], $name);
	is_deeply([ sort split(/\n/, run_in($dist, qw(LC_ALL=C sha256sum --check SHA256SUMS))) ],
		[ map { "$_: OK" } grep { $_ ne 'SHA256SUMS' } @written ], '... each with its checksum');
	return;
}

my @sources = grep { $has_dotnet || !m{^clients/dotnet/} }
  split(/\n/, run_in(checkout(), qw(find clients src docs/man -name target -prune -o -type f -print)));

new_repository("$work/outbox", qw(LICENSE examples/dotnet/Directory.Build.props), @sources);
append_to_file($_, 'This is not committed, and does not compile.')
  foreach grep { -e } map { "$work/outbox/clients/$_" }
  qw(dotnet/PgOutbox.Abstractions/Producer.cs go/doc.go java/pom.xml python/pyproject.toml typescript/package.json);
run_in("$work/outbox", qw(make dist));
check_files('it writes the files of packaging/README.md');

# ----------------------------------------------------- the source, and the kit

run_in($work, qw(tar -xf), "$dist/outbox-$version.tar.gz");
run_in($work, "$bin/python", qw(-m zipfile --extract), "$dist/outbox-$version.zip", 'zip');
is(run_in($work, qw(diff --recursive), "outbox-$version", "zip/outbox-$version"), '', 'both archives have one source');

my ($library_folder, $share) = split(/\n/, run_in($work, qw(pg_config --pkglibdir --sharedir)));

run_in("$work/outbox-$version", qw(make -j2 install with_llvm=no COPT=-O0), "DESTDIR=$work/installed");
unlink($install->{library}, glob("$install->{scripts}/outbox*"));
run_in($work, 'cp', "installed$library_folder/outbox.so", $install->{library});
run_in($work, 'cp', glob("$work/installed$share/extension/*"), $install->{scripts});

my $source = new_source('source', kit => 0, extra => "listen_addresses = '127.0.0.1'");
my $nats = OutboxNats->start;
my $sidecar = new_cluster('sidecar', nats => $nats, initdb => ['--encoding=UTF8'], install_path => $install->{path});

bridge_to($sidecar, 'postgres', $source);

local @ENV{qw(PGHOST PGPORT PGDATABASE PGUSER)} = ('127.0.0.1', $source->port, 'shop', 'owner');
run_in($dist, qw(psql -X -v ON_ERROR_STOP=1 -f outbox-source.sql));
source_sql($source, 'owner', q{
	CREATE TABLE invoices (language text, total integer);
	SELECT outbox.grant_bridge('sidecar');
	SELECT outbox.subscribe_queue('OUTBOX', name, subject => 'outbox.' || name || '.>')
	FROM unnest('{typescript, python, dotnet}'::text[]) name;
	SELECT outbox.subscribe_queue('OUTBOX', 'billing', subject => 'outbox.order.>')});

# Runs a command in its language's project, until the query gives the total of its event.
sub handles
{
	my ($language, $query, $total, @command) = @_;
	my $out = '';
	my $program = IPC::Run::start([ 'env', '-C', "$work/$language", @command ], '<', \'', '>', \$out, '2>&1');
	my $has_handled = wait_for_query($source, 'shop', $query, expected => $total);

	$program->kill_kill;
	return ok($has_handled, "the library for $language handles its event") || diag($out);
}

# The command enqueues an event, and then works on its language's queue until it is stopped.
sub enqueues_and_handles
{
	my ($language, @command) = @_;
	my $events = "SELECT aggregate_id, event_type FROM outbox.events WHERE aggregate_type = '$language'";

	handles($language, "SELECT total FROM invoices WHERE language = '$language'", 42, @command);
	is(source_sql($source, 'owner', $events), '7|placed', '... which it has enqueued');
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

# ------------------------------------------------------------------------- Go

# The guide's program writes its order's id into the first column.
mkdir("$work/go") or die "mkdir: $!";
go_or_die("$work/go", qw(mod init shop));
install_as_in('docs/go.md', "$work/go");
append_to_file("$work/go/main.go", first_block('docs/go.md', 'go'));
go_or_die("$work/go", qw(mod tidy));
handles('go', q{SELECT total FROM invoices WHERE language = '42'}, 9950,
	"DATABASE_URL=postgresql://owner\@127.0.0.1:$ENV{PGPORT}/shop", go_build("$work/go", '.'));

# ----------------------------------------------------------------------- Java

# The guide's program uses the starter, and through it the core.
make_path("$work/java/src/main/java/shop");
install_as_in('docs/java.md', "$work/java");
append_to_file("$work/java/pom.xml", first_block('docs/java.md', 'xml'));
append_to_file("$work/java/src/main/java/shop/Shop.java", first_block('docs/java.md', 'java'));
run_in("$work/java", qw(mvn --batch-mode --quiet compile dependency:copy-dependencies -DincludeScope=runtime));
source_sql($source, 'owner', 'CREATE TABLE invoice (order_id text PRIMARY KEY, cents bigint)');
handles('java', 'SELECT cents FROM invoice', 9950,
	"SPRING_DATASOURCE_URL=jdbc:postgresql://127.0.0.1:$ENV{PGPORT}/shop?user=owner",
	qw(java -XX:TieredStopAtLevel=1 -cp target/classes:target/dependency/* shop.Shop));

check_files('the builds of single libraries have kept all files');

# ----------------------------------------------------------------------- .NET

if (!$has_dotnet)
{
	Test::More->builder->skip('.NET is left out');
	done_testing();
	exit;
}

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
