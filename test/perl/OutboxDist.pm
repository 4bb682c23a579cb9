# OutboxDist.pm
#
# "make dist" reads the last commit, and the tests' copy of the checkout has no history. So tests make a repository.

package OutboxDist;

use strict;
use warnings;

use Exporter 'import';
use OutboxNode qw(checkout);
use PostgreSQL::Test::Utils;

our @EXPORT = qw(new_repository commit_all);

my @GIT = qw(git -c init.defaultBranch=main -c user.name=test -c user.email=test@example.org);

sub commit_all
{
	my ($folder) = @_;

	system_or_bail(@GIT, '-C', $folder, @$_) foreach [qw(add .)], [qw(commit --quiet --message=test)];
	return;
}

# Makes a repository in a new folder. Its commit has what the archives and the kit need, and these further paths.
sub new_repository
{
	my ($folder, @paths) = @_;
	my @needed = qw(.gitattributes .gitignore Makefile outbox.control scripts sql src/plain.mk);

	mkdir($folder) or die "mkdir $folder: $!";
	system_or_bail('env', '-C', checkout(), qw(cp -R --parents), @needed, @paths, $folder);
	system_or_bail(@GIT, '-C', $folder, qw(init --quiet));
	commit_all($folder);
	return;
}

1;
