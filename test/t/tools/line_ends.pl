# Git checks files out unchanged with core.autocrlf, its default on Windows. Otherwise the image's scripts fail.

use strict;
use warnings;

use File::Compare qw(compare);
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $root = checkout();
my $folder = PostgreSQL::Test::Utils::tempdir();
my @git = ('git', '-C', $root, "--git-dir=$folder/git", "--work-tree=$root", qw(-c core.autocrlf=true));

# The last one has carriage returns, and must keep them.
my @files = qw(packaging/debs packaging/postgres-wrapper debian/rules sql/order.list docs/images/report.webp
  test/c/fuzz/corpus/sighting/released);

system_or_bail(qw(git init --quiet --bare), "$folder/git");
system_or_bail(@git, 'add', @files);
system_or_bail(@git, qw(checkout-index --all), "--prefix=$folder/");
is(compare("$folder/$_", "$root/$_"), 0, "$_ is unchanged") foreach @files;
done_testing();
