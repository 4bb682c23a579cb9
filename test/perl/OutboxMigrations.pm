# OutboxMigrations.pm
#
# Takes an application of test/apps/migrations/ through two versions, with its real migration tool.
# test/apps/migrations/README.md says what such an application does.

package OutboxMigrations;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use IPC::Run;
use OutboxDocs;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::RecursiveCopy;
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT = qw(check_tool check_without deployed outcome_of statement_for);

my $page = 'docs/schema-migrations.md';
my ($node, $databases);

# Returns the extension's statement in a section of the page.
sub statement_for
{
	my ($section) = @_;
	my ($statement) = page_text($page) =~ /^## $section\n.*?^\| the extension \| `(.*?)`/ms or croak "no $section";

	return $statement;
}

sub _row { return (page_text($page) =~ /^(\| \Q$_[0]{name}\E \|.*)/m)[0] }

# The server has no relay and no sidecar, so its events stay unpublished.
sub _new_database
{
	my $db = 'shop' . ++$databases;

	if (!$node)
	{
		$node = new_cluster('main', create_extension => 0, initdb => [ '--encoding=UTF8', '--locale=C' ],
			extra => "listen_addresses = '127.0.0.1'\noutbox.workers = 0\nlog_statement = none");
		$node->safe_psql('postgres', 'CREATE ROLE owner LOGIN CREATEDB');
	}
	$node->safe_psql('postgres', "CREATE DATABASE $db OWNER owner");
	return $db;
}

# Returns a copy of the application, with the page's SQL for an edition.
sub _new_folder
{
	my ($tool, $edition) = @_;
	my $dir = PostgreSQL::Test::Utils::tempdir() . '/application';
	my ($capture) = grep { /capture\('orders'/ } map { $_->{text} } blocks($page);

	PostgreSQL::Test::RecursiveCopy::copypath($tool->{folder}, $dir, filterfn => sub { $_[0] !~ /node_modules/ });
	symlink("$tool->{folder}/node_modules", "$dir/node_modules") or croak "symlink: $!";
	append_to_file("$dir/install.sql", $edition eq 'kit' ? slurp_file(kit_file()) : statement_for('Installing'));
	append_to_file("$dir/capture.sql", $capture);
	return $dir;
}

# Deploys both versions, with an order after each. Returns "ok" or what went wrong.
sub _deploy
{
	my ($dir, $edition) = @_;
	my $db = _new_database();
	my $events = q{SELECT string_agg(aggregate_id || ' ' || publish_state, ', ' ORDER BY position) FROM outbox.events};
	my $tables = q{SELECT count(*) FROM pg_tables WHERE schemaname = 'outbox'};
	my @schemas;

	local @ENV{qw(PGHOST PGPORT PGDATABASE)} = ('127.0.0.1', $node->port, $db);
	local @ENV{qw(HOME TMPDIR DO_NOT_TRACK)} = ($dir, $dir, 1);
	foreach my $version (1, 2)
	{
		my @settings = ("APP_VERSION=$version", 'PGUSER=' . ($edition eq 'kit' ? 'owner' : 'postgres'));
		my $out = '';
		my $ok = IPC::Run::run([ 'env', '-C', $dir, @settings, 'sh', 'deploy' ], '<', '/dev/null', '>', \$out, '2>&1');

		return "the events are gone: $out" if $version == 2 && $node->safe_psql($db, $tables) == 0;
		return "version $version fails: " . substr($out, 0, 50_000) if !$ok;
		$node->safe_psql($db, "INSERT INTO orders (id) VALUES ($version)");
		push @schemas, $node->safe_psql($db, q{
			SELECT oid FROM pg_class WHERE relnamespace = 'outbox'::regnamespace
			UNION ALL SELECT oid FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace
			UNION ALL SELECT oid FROM pg_trigger ORDER BY 1});
	}
	my $found = $node->safe_psql($db, $events);

	return "the events are: $found" if $found ne '1 pending, 2 pending';
	return 'objects of outbox have changed' if $schemas[0] ne $schemas[1];
	return 'only the second event should have the new column'
	  if $node->safe_psql($db, q{SELECT aggregate_id FROM outbox.events WHERE payload ? 'note'}) ne '2';
	return 'ok';
}

# Returns "ok", or what goes wrong with a tool's application in an edition.
sub outcome_of
{
	my ($tool, $edition) = @_;

	return _deploy(_new_folder($tool, $edition), $edition);
}

# Deploys a tool's application. Returns a function for SQL as a superuser, and one that runs a command in the
# application's folder and returns its output if it fails.
sub deployed
{
	my ($tool, $edition) = @_;
	my $dir = _new_folder($tool, $edition);
	my $outcome = _deploy($dir, $edition);
	my $db = "shop$databases";
	my @settings = ('PGHOST=127.0.0.1', 'PGPORT=' . $node->port, "PGDATABASE=$db", "HOME=$dir", 'APP_VERSION=2',
		'PGUSER=' . ($edition eq 'kit' ? 'owner' : 'postgres'));
	my $run = sub {
		my $out = '';

		return IPC::Run::run([ 'env', '-C', $dir, @settings, @_ ], '<', '/dev/null', '>', \$out, '2>&1') ? '' : $out;
	};

	croak $outcome if $outcome ne 'ok';
	return (sub { $node->safe_psql($db, $_[0]) }, $run);
}

# A tool is a hash: its name in the page's table, its application's folder, and the file there with the settings.
sub check_tool
{
	my ($tool) = @_;

	like(_row($tool), qr/\| yes \|$/, "the page says that CI runs $tool->{name}");
	is(outcome_of($tool, $_), 'ok', "$tool->{name}, $_: the next migration keeps an unpublished event")
	  foreach qw(extension kit);
	return;
}

# Checks what goes wrong in an edition if the application lacks the line with one of the page's settings,
# or has the line $instead in its place.
sub check_without
{
	my ($tool, $setting, $edition, $expected, $instead) = @_;
	my $dir = _new_folder($tool, $edition);
	my $file = "$dir/$tool->{settings}";
	my $text = slurp_file($file);

	like(_row($tool), qr/`\Q$setting\E`/, "the page gives $setting");
	$text =~ s/^.*\Q$setting\E.*/$instead || ''/me or croak "$file lacks $setting";
	unlink($file) or croak "unlink: $!";
	append_to_file($file, $text);
	like(_deploy($dir, $edition), $expected, "$tool->{name}, $edition: $setting is needed");
	return;
}

1;
