# OutboxJava.pm
#
# The modules of clients/java, which tasks/build.sh has built.
#
#   needs_java();
#   my @command = java_command('tests', 'pgoutbox.contract.Main');
#   check_junit('tests', '--select-package=pgoutbox.tests');

package OutboxJava;

use strict;
use warnings;

use Exporter 'import';
use IPC::Run;
use OutboxNode qw(checkout);
use PostgreSQL::Test::Utils qw(slurp_file system_or_bail);
use Test::More;

our @EXPORT = qw(needs_java java_library published_modules link_maven_downloads java_command run_java check_junit
  jdbc_url);

# These make a JVM start quickly, and keep dozens of them small.
my @CHEAP = qw(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xshare:auto -XX:-UsePerfData -Xms32m -Xmx512m);

sub java_library { return checkout() . '/clients/java' }

# Returns the folders of the modules that users get.
sub published_modules
{
	my @poms = grep { slurp_file($_) =~ /<unpublished>false/ } glob("'@{[ java_library() ]}/*/pom.xml'");

	return map { m{([^/]+)/pom\.xml$} } @poms;
}

# Skips the file unless scripts/test has built the modules.
sub needs_java
{
	plan skip_all => 'no build for Java: scripts/test makes it' if !$ENV{OUTBOX_MAVEN_REPOSITORY};
	return;
}

# Makes a new repository for Maven, which has what other builds have downloaded, but nothing of ours.
sub link_maven_downloads
{
	my ($folder) = @_;
	my @downloaded = grep { !m{/pgoutbox$} } glob("'$ENV{OUTBOX_MAVEN_REPOSITORY}/*'");

	system_or_bail('mkdir', $folder);
	system_or_bail(qw(ln -s), @downloaded, $folder);
	return;
}

# Returns the command that runs a JVM with a module's classes and dependencies, also those of its tests.
sub java_command
{
	my ($module, @arguments) = @_;
	my $class_path = join(':', map { java_library() . "/$module/target/$_" } qw(test-classes classes lib/*));

	return ('java', @CHEAP, '-cp', $class_path, @arguments);
}

# Returns whether a command has succeeded, and both of its outputs as one text.
sub run_java
{
	my @command = @_;
	my $output = '';
	my $ok = IPC::Run::run(\@command, '<', \'', '>', \$output, '2>&1');

	return ($ok, $output);
}

# Runs JUnit's console launcher, and reports each test and class as a test of this file. One that skips has failed.
sub check_junit
{
	my ($module, @selectors) = @_;
	my @launcher = qw(org.junit.platform.console.ConsoleLauncher execute --disable-banner --disable-ansi-colors
	  --details=tree --details-theme=ascii --fail-if-no-tests);
	my ($ok, $output) = run_java(java_command($module, @launcher, @selectors));
	my @results = $output =~ /^[ |]*[+']-- (.* \[(?:OK|X|A|S)\].*)$/mg;

	like($_, qr/ \[OK\]$/, s/ \[\w+\].*//r =~ tr/#//dr) foreach @results;
	ok($ok && @results, "JUnit passes: @selectors") or diag($output =~ s/^.* \[OK\]\n//mgr);
	return;
}

# The server must listen on 127.0.0.1. The user is the one who runs the test.
sub jdbc_url
{
	my ($node, $database) = @_;
	my $user = $node->safe_psql($database, 'SELECT current_user');

	return 'jdbc:postgresql://127.0.0.1:' . $node->port . "/$database?user=$user";
}

1;
