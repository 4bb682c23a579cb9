# What .NET's tests, projects and scripts use outside their own files is still there. This needs no .NET, so it also
# holds on a machine that cannot run them. queue/dotnet_sql.pl does the same for the library's SQL.

use strict;
use warnings;

use File::Basename qw(dirname);
use File::Glob qw(bsd_glob GLOB_BRACE);
use List::Util qw(uniq);
use OutboxNode qw(checkout);
use PostgreSQL::Test::Utils;
use Test::More;

my $TOP_FOLDER = qr/bench|clients|docs|examples|scripts|sql|test/;
my $root = checkout();

# Returns the existing files of a pattern, relative to the checkout.
sub matches { my ($pattern) = @_; return map { s{^\Q$root\E/}{}r } bsd_glob("$root/$pattern", GLOB_BRACE) }

# The same for several patterns, each of which must have a file.
sub files
{
	my @patterns = @_;

	matches($_) or die "there is no $_" foreach @patterns;
	return map { matches($_) } @patterns;
}

my @tests = files('test/t/dotnet/*.pl', 'test/t/libraries/dotnet.pl', 'test/t/tools/make_dist.pl');
my @scripts = files('scripts/dotnet.sh', 'bench/sections/dotnet*.sh', 'examples/dotnet/demo', 'examples/dotnet/*.sh',
	'test/dotnet-*/*.sh');
my @projects = files(map { "$_/{,*/}*.{csproj,props,slnx}" }
	  qw(bench/dotnet* clients/dotnet examples/dotnet test/dotnet* test/frameworks));

foreach my $test (@tests)
{
	my (undef, $said) = run_command([ $^X, (map { "-I$_" } @INC), '-c', '-MOutboxUndefined', "$root/$test" ]);

	is($said, "$root/$test syntax OK", "$test compiles, and its functions are defined");
}

# This leaves out what a build makes, and what "git show COMMIT:PATH" reads. A page may be named without ".md".
foreach my $file (@tests, @scripts)
{
	my @paths = slurp_file("$root/$file") =~ m{(?<![\w:.-])($TOP_FOLDER/[\w./-]*\w)}g;
	my @missing = grep { !m{/build\b(?!-)} && !matches("$_\{,.md}") } uniq @paths;

	is("@missing", '', "the paths in $file exist");
}

# Scripts set the two properties that are left out, to files that they have made.
foreach my $project (@projects)
{
	my $folder = dirname($project);
	my $text = slurp_file("$root/$project");
	my @paths = grep { !/^\$\(ReleasedLibrary\)/ }
	  $text =~ /<(?:Compile|Import|None|Project|ProjectReference) (?:Include|Project|Path)="(.*?)"/g,
	  $text =~ /ReadAllText\('(.*?)'\)/g;
	my @missing = grep { !matches($_) }
	  map { "$folder/$_" =~ s{.*\$\(Example\)}{examples/dotnet}r =~ s{.*\$\(Checkout\)}{}r } @paths;

	is("@missing", '', "the paths in $project exist");
}
done_testing();
