# OutboxDist.pm
#
# "make dist" reads the last commit, and the tests' copy of the checkout has no history. So tests make a repository.

package OutboxDist;

use strict;
use warnings;

use Exporter 'import';
use OutboxNode qw(checkout);
use PostgreSQL::Test::Utils;

our @EXPORT = qw(new_repository);

# Makes a repository in a new folder. Its commit has what the archives and the kit need, and these further paths.
sub new_repository
{
	my ($folder, @paths) = @_;
	my @needed = qw(.gitattributes .gitignore Makefile outbox.control scripts sql src/plain.mk);
	my @git = ('git', '-C', $folder, qw(-c init.defaultBranch=main -c user.name=test -c user.email=test@example.org));

	mkdir($folder) or die "mkdir $folder: $!";
	system_or_bail('env', '-C', checkout(), qw(cp -R --parents), @needed, @paths, $folder);
	system_or_bail(@git, @$_) foreach [qw(init --quiet)], [qw(add .)], [qw(commit --quiet --message=test)];
	return;
}

1;
