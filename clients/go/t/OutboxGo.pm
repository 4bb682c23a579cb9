# OutboxGo.pm
#
# The library of clients/go, and the go command that tasks/build.sh has prepared.
#
#   needs_go();
#   my $program = go_build(go_library() . '/examples', './gorm');
#   my ($ok, $output) = run_go(go_library(), qw(vet ./...));

package OutboxGo;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use IPC::Run;
use OutboxNode qw(checkout);
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT = qw(needs_go go_library run_go go_or_die go_downloads go_build go_test_program check_go_tests);

sub go_library { return checkout() . '/clients/go' }

# Skips the file unless scripts/test has prepared Go. Otherwise its commands download nothing.
sub needs_go
{
	plan skip_all => 'no Go: scripts/test prepares it' if !$ENV{OUTBOX_GO_IS_READY};
	# With -trimpath, the build cache also serves the next run, whose checkout is in another folder.
	## no critic (RequireLocalizedPunctuationVars)
	@ENV{qw(GOPROXY GOFLAGS CGO_ENABLED CC)} = ('off', '-buildvcs=false -trimpath', 1, 'gcc');
	return;
}

# Runs the go command in a folder. Returns whether it has succeeded, and both of its outputs as one text.
sub run_go
{
	my ($folder, @arguments) = @_;
	my $output = '';
	my $ok = IPC::Run::run([ 'go', '-C', $folder, @arguments ], '<', \'', '>', \$output, '2>&1');

	return ($ok, $output);
}

# The same for a command that must succeed. Returns its output.
sub go_or_die
{
	my ($folder, @arguments) = @_;
	my ($ok, $output) = run_go($folder, @arguments);

	croak "go @arguments: $output" if !$ok;
	return $output;
}

# Returns a value for GOPROXY, with which the modules that tasks/build.sh has downloaded stand for the public proxy.
sub go_downloads { return 'file://' . (go_or_die('/', qw(env GOMODCACHE)) =~ s/\n//r) . '/cache/download' }

sub _new_path { return PostgreSQL::Test::Utils::tempdir('go') . '/program' }

# Compiles a main package of the module in that folder, and returns the program's path.
sub go_build
{
	my ($folder, $package, @flags) = @_;
	my $program = _new_path();

	go_or_die($folder, 'build', @flags, '-o', $program, $package);
	return $program;
}

# The same for the tests of a package.
sub go_test_program
{
	my ($folder, $package, @flags) = @_;
	my $program = _new_path();

	go_or_die($folder, qw(test -c -vet=off), @flags, '-o', $program, $package);
	return $program;
}

# Runs the tests of these packages, and reports each as a test of this file. One that skips has failed.
sub check_go_tests
{
	my ($folder, @arguments) = @_;
	my ($ok, $output) = run_go($folder, qw(test -v -count=1 -vet=off), @arguments);
	my @results = $output =~ /^\s*--- (\w+: \S+)/mg;

	like($_, qr/^PASS/, s/^\w+: //r) foreach @results;
	ok($ok && @results, "go test @arguments") or diag($output =~ s/^\s*(?:=== |--- PASS).*\n//mgr);
	return;
}

1;
