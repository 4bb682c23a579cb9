# OutboxTypescript.pm
#
# The library of clients/typescript, with its large installation of npm packages. The files of a run share one copy.
#
#   needs_npm();
#   my $library = typescript_library();
#
# That copy has the packed file and Prisma's client. Its folder release/ has the library of the last release,
# and released-tests/ has that library's tests.

package OutboxTypescript;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use Fcntl qw(LOCK_EX);
use IPC::Run;
use OutboxNode;
use OutboxRelease qw(newest_release);
use PostgreSQL::Test::Utils ();
use Test::More;

our @EXPORT = qw(typescript_library);

sub _run_in
{
	my ($dir, @command) = @_;
	my $out = '';

	IPC::Run::run([ 'env', '-C', $dir, @command ], '<', \'', '>', \$out, '2>&1') or croak "@command: exit $?: $out";
	return;
}

# It finds its packages in the folder above. The program of the common suite imports the library that it lies in.
sub _build_release
{
	my ($library) = @_;
	my $version = newest_release();
	my $released = "$library/release";

	_run_in($library, 'cp', '-R', "$ENV{OUTBOX_RELEASES}/$version/clients/typescript", $released);
	_run_in($released, '../node_modules/.bin/tsc', '--noCheck');
	_run_in($released, qw(mv test ../released-tests));
	_run_in($released, qw(cp -R ../test test));
	_run_in($released, qw(ln -s ../../build/prisma build/prisma));
	return;
}

sub _build
{
	my ($library) = @_;

	local $ENV{PATH} = "$ENV{NEWER_NODE_BIN}:$ENV{PATH}";
	local $ENV{HOME} = PostgreSQL::Test::Utils::tempdir('home');
	local $ENV{npm_config_update_notifier} = 'false';
	_run_in('/', 'rm', '-rf', $library);
	_run_in('/', 'mv', npm_folder('clients/typescript'), $library);
	_run_in($library, qw(npm pack --silent));
	_run_in($library, qw(npm run --silent generate));
	_build_release($library);
	return;
}

# Returns the path of the copy, or skips the file. The first caller builds it, and the others wait for that.
sub typescript_library
{
	plan skip_all => 'no Node.js 22.17 or newer' if !$ENV{NEWER_NODE_BIN};
	plan skip_all => 'no build of the releases: that needs the history' if !$ENV{OUTBOX_RELEASES};
	my $library = ($ENV{OUTBOX_TEST_TEMPLATES} // PostgreSQL::Test::Utils::tempdir('shared')) . '/typescript';

	open(my $lock, '>', "$library.lock") or croak "could not open $library.lock: $!";
	flock($lock, LOCK_EX) or croak "could not lock $library.lock: $!";
	_build($library) if !-e "$library/release/build/prisma";
	close($lock);
	return $library;
}

1;
