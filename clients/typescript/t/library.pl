# The TypeScript library: its package builds, passes tsc and ESLint, and passes the tests in clients/typescript/test
# on real servers. A new project installs the packed file, and runs the first program of docs/typescript.md.
# The other code of that page and of the library's README runs in nestjs/. So do the last release's programs.
# Its API is compared with that of the last release.
# clients/typescript/t/contract.pl tests what all libraries promise.

use strict;
use warnings;

use IPC::Run;
use JSON::PP;
use OutboxDocs qw(:DEFAULT library_set_up);
use OutboxExamples qw(find_pooler start_pooler);
use OutboxNode;
use OutboxRelease qw(newest_release released_blocks);
use OutboxSource;
use OutboxTest;
use OutboxTypescript;
use PostgreSQL::Test::Utils;
use Test::More;

needs_npm();

my $library = typescript_library();
my $tsc = "$library/node_modules/.bin/tsc";

# The manual promises Node.js 20, and the tools need a newer one.
my ($system_node, $system_version) = split(/\n/, qx(node --print 'process.execPath + "\\n" + process.version'));
my $has_oldest_node = $system_version =~ /^v20\./;
my $oldest_node = $has_oldest_node ? $system_node : 'node';

local $ENV{PATH} = "$ENV{NEWER_NODE_BIN}:$ENV{PATH}";
local $ENV{HOME} = PostgreSQL::Test::Utils::tempdir('home');
local $ENV{npm_config_update_notifier} = 'false';

# Starts a command in a folder. The function that it returns waits for the command, as one check.
sub start_in
{
	my ($dir, $name, @command) = @_;
	my $log = PostgreSQL::Test::Utils::tempdir('log') . '/log';
	my $run = IPC::Run::start([ 'env', '-C', $dir, @command ], '<', '/dev/null', '>', $log, '2>&1');

	return sub {
		my $passed = ok($run->finish, $name);

		($passed ? \&note : \&diag)->(slurp_file($log));
		return $passed;
	};
}

sub run_in { my @arguments = @_; return start_in(@arguments)->() }

sub url_of { my ($port, $db) = @_; return "postgres://app:of%20the%20examples\@127.0.0.1:$port/$db" }

# -------------------------------------------------------------------- servers

my $settings = "listen_addresses = '127.0.0.1'\nmax_connections = 200";
my $set_up = library_set_up();
my %nats = map { $_ => OutboxNats->start } qw(extension kit);
my %node = (
	extension => new_cluster('main', nats => $nats{extension}, extra => $settings, initdb => ['--encoding=UTF8']),
	kit => new_source('source', extra => $settings, initdb => ['--encoding=UTF8']));

# The first program runs in "postgres", and the suite in "shop". Only the former has a sidecar, which removes events.
$node{extension}->safe_psql('postgres', q{
	CREATE ROLE app LOGIN;
	CREATE DATABASE shop;
	CREATE DATABASE latin ENCODING LATIN1 LOCALE 'C' TEMPLATE template0});
$node{extension}->safe_psql('postgres', "ALTER DATABASE postgres SET $_") foreach split(/\n/, $set_up->{settings});
$node{extension}->safe_psql($_, 'CREATE EXTENSION outbox') foreach qw(shop latin);
$node{extension}->safe_psql('latin', q{SELECT outbox.grant_consumer('app')});
$node{kit}->safe_psql('postgres', 'ALTER DATABASE postgres OWNER TO owner');
run_kit($node{kit}, 'postgres');
source_sql($node{kit}, 'owner', q{SELECT outbox.grant_bridge('sidecar')}, 'postgres');
new_cluster('sidecar', nats => $nats{kit}, extra => $set_up->{settings}, initdb => ['--encoding=UTF8'])
  ->safe_psql('postgres', "SELECT outbox.bridge('@{[ source_conninfo($node{kit}, 'sidecar', 'postgres') ]}')");

my @editions;
foreach my $name (qw(extension kit))
{
	$node{$name}->safe_psql('shop', q{
		SELECT outbox.grant_producer('app'), outbox.grant_consumer('app');
		CREATE TABLE effects (
			n bigserial PRIMARY KEY, name text, queue text, aggregate text, event uuid, attempt integer);
		GRANT ALL ON effects, effects_n_seq TO app;
		CREATE FUNCTION deadlock() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE deadlock_detected; END';
		CREATE TRIGGER at_once AFTER INSERT ON effects
			FOR EACH ROW WHEN (new.name = 'deadlock') EXECUTE FUNCTION deadlock();
		CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON effects INITIALLY DEFERRED
			FOR EACH ROW WHEN (new.name = 'deadlock at the commit') EXECUTE FUNCTION deadlock();
		CREATE ROLE app_serializable LOGIN IN ROLE app;
		ALTER ROLE app_serializable SET default_transaction_isolation = 'serializable';
		CREATE DATABASE bare;
		CREATE DATABASE old});
	# Like an earlier release, this schema has no receive().
	$node{$name}->safe_psql('old', 'CREATE SCHEMA outbox AUTHORIZATION app');
	push @editions, { name => $name, url => url_of($node{$name}->port, 'shop') };
}

# ------------------------------------------------------------------ the suite

my $linting = start_in($library, "tsc and ESLint find nothing, and the last release's tests still compile",
	qw(npm run --silent lint));
run_in($library, 'the API has all that the last release had', qw(node --experimental-strip-types test/api.ts release));

local $ENV{OUTBOX_TEST_EDITIONS} = encode_json(\@editions);
local $ENV{OUTBOX_TEST_KIT} = kit_file();
local $ENV{OUTBOX_TEST_POOLED} =
  find_pooler() ? url_of(start_pooler($node{kit}, 'shop', 'app', { pool_size => 3 }), 'shop') : '';
run_in($library, "test/$_.test.ts passes",
	qw(timeout 400 node --experimental-strip-types --test-reporter=spec), "test/$_.test.ts")
  foreach qw(long_waits pglite casts payloads);

run_in($library, 'test/jest.test.cjs passes',
	qw(timeout 400 node_modules/.bin/jest --runInBand --config test/jest.config.json));

# Node.js 20 cannot strip types.
run_in($library, 'the tests compile to JavaScript',
	$tsc, qw(--project test --noCheck --noEmit false --rewriteRelativeImportExtensions --outDir compiled));
run_in($library, "test/$_.test.ts passes",
	qw(timeout 400), $oldest_node, '--test-reporter=spec', "compiled/test/$_.test.js")
  foreach qw(clients worker handlers);
SKIP:
{
	skip 'the node in PATH is not version 20', 1 if !$has_oldest_node;
	like(page_text('docs/typescript.md'), qr/needs Node\.js 20\b/, 'these three ran on the Node.js that the page names');
}

my @adapters = map { m{(\w+)\.ts$} } glob("$library/src/adapters/*.ts");
run_in($library, 'CommonJS can load each adapter', qw(node --input-type=commonjs --eval),
	join(';', map { "require('pg-outbox-client/$_').${_}Adapter.name" } @adapters));

# ------------------------------------------------------- packing from a clone

my ($packed) = glob("$library/pg-outbox-client-*.tgz");
my $clone = PostgreSQL::Test::Utils::tempdir('clone');

system_or_bail('cp', '-R', (map { "$library/$_" } qw(LICENSE README.md build.mjs src tsconfig.json)),
	glob("$library/package*.json"), $clone);
run_in($clone, 'npm packs the library without "npm ci"', qw(npm pack --prefer-offline --cache), npm_cache());

my ($megabytes) = (run_command([ qw(du --summarize --block-size=MB), $clone ]))[0] =~ /^(\d+)/;
note("packing takes $megabytes MB");
cmp_ok($megabytes, '<=', 60, '... and installs at most 60 MB');

# Without the clients' types, the compiler declares a type that it infers from them as "any".
run_in($clone, "... and build/$_ is that of the checked build", qw(diff --recursive), "build/$_", "$library/build/$_")
  foreach qw(esm cjs);

# ------------------------------------------------------------- a new project

my $project = PostgreSQL::Test::Utils::tempdir('project');
my $installed = "$project/node_modules/pg-outbox-client";

append_to_file("$project/package.json", '{}');
run_in($project, 'a new project installs the file without a registry', qw(npm install --offline --no-audit), $packed);
is_deeply([ grep { -f } glob("$project/node_modules/*/package.json") ], ["$installed/package.json"],
	'... and gets no other package');
is(slurp_file("$installed/LICENSE"), page_text('LICENSE'), "... but the project's licence");

# The older versions of these clients let a handler write outside its transaction.
my %too_old = (postgres => '3.4.12', 'drizzle-orm' => '0.33.0');
foreach my $client (sort keys %too_old)
{
	my $folder = PostgreSQL::Test::Utils::tempdir('old_client');

	mkdir("$folder/$client") or die "mkdir: $!";
	append_to_file("$folder/$client/package.json", encode_json({ name => $client, version => $too_old{$client} }));
	append_to_file("$folder/package.json", encode_json({ dependencies => { $client => "file:$client" } }));
	my (undef, $complaint) = run_command([ 'env', '-C', $folder, qw(npm install --offline --no-audit), $packed ]);
	like($complaint, qr/ERESOLVE.*peerOptional $client\@">=/s, "npm reports a conflict with $client $too_old{$client}");
}

# An adapter's declarations may import its own client, and no other. None may import a helper that needs one.
my %client_of = (pg => 'pg', postgres => 'postgres', kysely => 'kysely', typeorm => 'typeorm',
	drizzle => 'drizzle-orm', pglite => '@electric-sql/pglite', pooled => 'postgres', checkout => 'pg');
my @imports;
foreach my $file (glob("$installed/build/*/{,*/,*/*/}*.d.ts"))
{
	my ($name) = $file =~ m{([\w-]+)\.d\.ts$};
	my @packages = slurp_file($file) =~ m{^import .* from '([^.'][^']*|.*/(?:pooled|checkout)\.js)'}mg;

	push @imports, map { "$name: $_" } grep { $_ ne ($client_of{$name} // '') } @packages;
}
is("@imports", '', 'the declarations need only the client that is used');

mkdir("$project/node_modules/\@types") or die "mkdir: $!";
symlink("$library/node_modules/$_", "$project/node_modules/$_") or die "symlink: $!"
  foreach qw(pg @types/pg @types/node @opentelemetry zod);

# Programs that were copied from the last release's page keep working.
my %blocks_of = (
	today => [ blocks('docs/typescript.md'), blocks('clients/typescript/README.md') ],
	released => [ released_blocks(newest_release(), 'docs/typescript.md') ]);
my ($table) = grep { $_->{language} eq 'sql' } @{ $blocks_of{today} };
my %installer_of = (extension => 'NONE', kit => 'owner');

like(page_text('docs/libraries.md'), qr/migration.* as the role that installed/,
	'the set-up names the role of its migration');

foreach my $page (keys %blocks_of)
{
	my ($program) = grep { $_->{language} eq 'ts' } @{ $blocks_of{$page} };

	append_to_file("$project/$page.$_", $program->{text}) foreach qw(mts cts);
}
run_in($project, "the page's program compiles with only pg installed",
	$tsc, qw(--strict --skipDefaultLibCheck --module node16 --lib es2022 --types node),
	glob('{today,released}.{mts,cts}'));

foreach my $name (qw(extension kit))
{
	my $invoices = 0;

	$node{$name}->safe_psql('postgres', "SET ROLE $installer_of{$name}; $set_up->{migration} $table->{text}");
	local $ENV{DATABASE_URL} = url_of($node{$name}->port, 'postgres');
	foreach my $file (glob('{today,released}.{mjs,cjs}'))
	{
		my $app = IPC::Run::start([ qw(setpriv --pdeathsig KILL), $oldest_node, "$project/$file" ],
			'<', '/dev/null', '>', "$project/log", '2>&1');

		ok(wait_for_query($node{$name}, 'postgres',
				q{SELECT count(*) FROM invoices WHERE order_id = '42' AND total = 99.5}, expected => ++$invoices),
			"$file takes an event through NATS to its handler, with the $name");
		$app->signal('TERM');
		ok($app->finish, '... and ends by itself after SIGTERM');
		is(slurp_file("$project/log"), "billing order 42\n", '... without a complaint');
	}
}

# ------------------------------------------------- the page's other programs

# The page has only the statements for telemetry and for batches. This is the program around them.
foreach my $page (sort keys %blocks_of)
{
	my ($telemetry) = grep { $_->{text} =~ /\bopenTelemetry\b/ } @{ $blocks_of{$page} };
	my ($batches) = grep { $_->{text} =~ /\bworkInBatches\b/ } @{ $blocks_of{$page} };

	append_to_file("$project/$page-batches.mjs", <<"JS");
import pg from 'pg'
import { Outbox } from 'pg-outbox-client'
import { pgAdapter } from 'pg-outbox-client/pg'
import { setTimeout as sleep } from 'node:timers/promises'
import { z } from 'zod'

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true })
const pino = { error: console.error, warn: console.error, info() {} }
$telemetry->{text}
const worker = $batches->{text}
const event = { aggregateType: 'order', aggregateId: '$page', eventType: 'placed', payload: { total: 1 } }

await outbox.putMessage('billing', event)
while ((await pool.query("SELECT FROM invoices WHERE order_id = '$page'")).rowCount === 0) await sleep(25)
await worker.stop()
JS
	local $ENV{DATABASE_URL} = url_of($node{extension}->port, 'postgres');
	is_deeply([ run_command([ qw(timeout 120), $oldest_node, "$project/$page-batches.mjs" ]) ], [ '', '' ],
		"$page: the batch handler runs with telemetry, without a complaint");
	is($node{extension}->safe_psql('postgres', "SELECT count(*) FROM invoices WHERE order_id = '$page'"), 1,
		'... and has its effect');
}

append_to_file("$project/outside.mjs", <<"JS");
import pg from 'pg'
import { Outbox, Park } from 'pg-outbox-client'
import { pgAdapter } from 'pg-outbox-client/pg'

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true })
const outbox = new Outbox(pgAdapter(pool))
@{[ block_with('await outsideTransaction') ]}
await outbox.putMessage('billing', { aggregateType: 'order', aggregateId: 'meant', eventType: 'placed', payload: {} })
await outbox.drain('billing', { placed: event => placed(event).then(() => new Park('no stock')) }).catch(() => {})
JS
{
	local $ENV{DATABASE_URL} = url_of($node{extension}->port, 'postgres');

	$node{extension}->safe_psql('postgres', 'CREATE TABLE tries (event uuid); GRANT INSERT ON tries TO app');
	run_in($project, "the page's meant write runs", qw(timeout 120), $oldest_node, 'outside.mjs');
	is($node{extension}->safe_psql('postgres', 'SELECT count(*) FROM tries'), 1, '... and outlasts the rollback');
}

my $nest = npm_folder('clients/typescript/t/nestjs');
my %marker_of = ('billing.ts' => '@nestjs/common', 'billing.test.ts' => '@electric-sql/pglite');

foreach my $page (keys %blocks_of)
{
	system_or_bail('mkdir', "$nest/$page");
	system_or_bail('cp', "$nest/main.ts", "$nest/$page");
	foreach my $file (keys %marker_of)
	{
		append_to_file("$nest/$page/$file", $_->{text})
		  foreach grep { $_->{text} =~ /from '\Q$marker_of{$file}\E'/ } @{ $blocks_of{$page} };
	}
}
unlink("$nest/main.ts") or die "unlink: $!";

sub block_with
{
	my ($text) = @_;
	my ($block) = grep { $_->{language} eq 'ts' && index($_->{text}, $text) >= 0 } @{ $blocks_of{today} };

	return $block->{text};
}
append_to_file("$nest/cls-hook.ts", block_with('setTxInstance'));
append_to_file("$nest/typeorm-hook.ts", block_with('setEntityManagerByDataSourceName'));
append_to_file("$nest/handlers.ts", join("\n", slurp_file("$nest/handlers-head.ts"),
	(map { block_with($_) } qw(app.tenant byAggregateType createServer)), 'export { outbox, worker, probes }'));

# These packages are large, or only a part of the page needs them. The library's tests have them already.
symlink("$library/node_modules/$_", "$nest/node_modules/$_") or die "symlink: $!"
  foreach qw(@prisma @types/pg drizzle-orm zod);
system_or_bail('cp', '-R', "$library/build/prisma", $nest);
system_or_bail('cp', '-R', $installed, "$nest/node_modules");
system_or_bail('cp', kit_file(), "$nest/outbox-source.sql");
run_in($nest, "the page's providers, hooks, handlers and test compile", $tsc);
my @testing = map { start_in($nest, "$_: the test passes on PGlite", qw(timeout 400 node), "$_/billing.test.js") }
  sort keys %blocks_of;

foreach my $run ([qw(today extension)], [qw(today kit)], [qw(released extension)])
{
	my ($page, $name) = @$run;
	my $node = $node{$name};
	my $log = "$nest/$page/$name.log";
	my $invoices = q{SELECT count(*) FROM invoices WHERE order_id = 'nest'};

	$node->safe_psql('postgres', 'TRUNCATE invoices');
	local $ENV{DATABASE_URL} = url_of($node->port, 'postgres');
	my $app = IPC::Run::start([ qw(setpriv --pdeathsig KILL node), "$nest/$page/main.js" ],
		'<', '/dev/null', '>', $log, '2>&1');
	ok(wait_for_query($node, 'postgres', $invoices, expected => 1), "$page: NestJS handles its event, with the $name");

	my $blocker = $node->background_psql('postgres');
	$blocker->query_safe('BEGIN; LOCK invoices IN SHARE MODE');
	$node->safe_psql('postgres', q{SELECT outbox.enqueue('order', 'nest', 'placed', '{"total": 2}')});
	ok(wait_for_query($node, 'postgres',
			q{SELECT EXISTS (SELECT FROM pg_locks WHERE relation = 'invoices'::regclass AND NOT granted)}),
		'... and begins the next');
	$app->signal('TERM');
	wait_until(60, sub { slurp_file($log) =~ /stopping/ });
	$blocker->query_safe('COMMIT');
	$blocker->quit;
	$app->finish;
	is($node->safe_psql('postgres', $invoices), 2, '... which it finishes after SIGTERM');
	is(slurp_file($log), "stopping\n", '... without a complaint');
}
$_->() foreach @testing;

{
	local $ENV{DATABASE_URL} = url_of($node{extension}->port, 'shop');

	$node{extension}->safe_psql('shop', q{
		SELECT outbox.subscribe_queue('OUTBOX', name, role => 'app', subject => 'none.>')
		FROM unnest('{billing, tenants, ambient, injected}'::text[]) name;
		CREATE TABLE invoices (order_id text, total numeric, tenant text DEFAULT current_setting('app.tenant'));
		GRANT SELECT, INSERT ON invoices TO app;
		SELECT outbox.grant_reader('app')});
	run_in($nest, "the page's handlers, hook and probes do what it says", qw(timeout 400 node handlers.test.js));
	run_in($nest, 'an injected repository can only read in a handler', qw(timeout 400 node injected.test.js));
	run_in($nest, "with the page's hook, a service of $_ writes in the handler's transaction",
		qw(timeout 400 node ambient.test.js), $_)
	  foreach qw(cls-typeorm cls-prisma cls-drizzle typeorm-transactional);
}

$linting->();
done_testing();
