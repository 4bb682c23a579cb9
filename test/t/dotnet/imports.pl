# The folders of the .NET library use each other's types in one direction only. Its namespaces ignore folders, so
# neither the compiler nor a tool for namespaces can check that.

use strict;
use warnings;

use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

# A file may use the types of its own folder, and those of folders with a lower level.
my %level = (root => 4, Worker => 3, Producer => 3, Executor => 2, Driver => 1, Core => 0);
my $library = checkout() . '/clients/dotnet/PgOutbox.EntityFrameworkCore';

sub folder_of { return $_[0] =~ m{^(.*?)/} ? $1 : 'root' }

# Returns a file without its comments. Of a string, only the code between its braces stays.
sub code_of
{
	my ($path) = @_;
	my $string = qr/""".*?"""|"(?:[^"\\\n]|\\.)*"/s;

	return slurp_file($path) =~ s{//.*|'"'|($string)}{ join(' ', ($1 // '') =~ /\{.*?\}/g) }ger;
}

my %code = map { substr($_, length("$library/")) => code_of($_) } glob("$library/{,*/,*/*/}*.cs");

# A call of an extension method does not name its class, so the method's own name counts too.
my %home;
foreach my $file (keys %code)
{
	my @types = $code{$file} =~ /^(?:public|internal) (?:[a-z]+ )*(?:class|record|interface|struct|enum) (\w+)/mg;
	my @delegates = $code{$file} =~ /^(?:public|internal) delegate \S+ (\w+)/mg;
	my @extensions = $code{$file} =~ /(\w+)(?:<[\w, ]+>)?\(\s*this /g;

	$home{$_} = folder_of($file) foreach @types, @delegates, @extensions;
}
is_deeply([ sort keys %{ { reverse %home } } ], [ sort keys %level ], 'the library has the folders of the floor plan');

foreach my $file (sort keys %code)
{
	my $folder = folder_of($file);
	my %used = map { $_ => 1 } grep { $home{$_} && $home{$_} ne $folder } $code{$file} =~ /\w+/g;
	my @upwards = grep { $level{ $home{$_} } >= $level{$folder} } sort keys %used;

	is("@upwards", '', "$file uses only its own folder and those below");
}
done_testing();
