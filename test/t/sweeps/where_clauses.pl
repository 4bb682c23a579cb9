# Every UPDATE and DELETE of the product has a WHERE clause, because the library safeupdate refuses any other.
# The test reads the source, so it also finds the statements that only a rare fault runs.
use strict;
use warnings;

use File::Find;
use PostgreSQL::Test::Utils;
use Test::More;

my $PARENTHESES = qr/( \( (?: [^()]++ | (?-1) )* \) )/x;
my $TABLE = qr/ ' \s* \|\| [^;]*? \|\| \s* ' | (?!SET\b) [^\s;]+ /x;
my $HEAD = qr/\b (?: DELETE \s+ FROM | UPDATE \s+ (?:ONLY\s+)? (?:$TABLE) (?:\s+AS)? (?:\s+\w+)? \s+ SET ) \b/x;

# A statement ends with a semicolon, or with the parenthesis or the dollar quote around it.
my $STATEMENT = qr/$HEAD (?: $PARENTHESES | (?! \$[a-z_]*\$ | $HEAD ) [^();] )*/x;

# Returns the statements that have no WHERE clause of their own.
sub unqualified
{
	my ($sql) = @_;
	my @found;

	$sql =~ s/(?<!\S)-- .*//g;
	while ($sql =~ /(?=($STATEMENT))/g)
	{
		my $statement = $1;

		push @found, $statement =~ s/\s+/ /gr if ($statement =~ s/$PARENTHESES//gr) !~ /\bWHERE\b/;
	}
	return @found;
}

# Returns the string literals of C source as one script. Only a comma or a semicolon parts two literals.
sub strings_of
{
	my ($code) = @_;
	my @tokens = $code =~ m{ /\* .*? \*/ | ' (?:\\.|[^'\\]) ' | " (?:\\.|[^"\\])* " | [,;] }gsx;

	return join('', map { /^"(.*)"$/s ? $1 =~ s/\\[nt]/ /gr : ';' } grep { /^[",;]/ } @tokens);
}

is(scalar(unqualified($_)), 1, "it finds: $_")
  foreach 'DELETE FROM t; SELECT WHERE true', 'UPDATE t x SET a = (SELECT 1 WHERE true)', 'DELETE FROM t -- WHERE',
  'WITH d AS (DELETE FROM t) SELECT WHERE true', q{EXECUTE format('UPDATE ONLY %s SET a = 1', t)},
  q{EXECUTE 'UPDATE ' || t || ' SET a = 1'}, strings_of('run("UPDATE t" " SET a = 1", "WHERE");');
is(scalar(unqualified($_)), 0, "it accepts: $_")
  foreach 'UPDATE t SET a = f(1) WHERE true', 'ON CONFLICT (a) DO UPDATE SET b = 1',
  strings_of('run("DELETE FROM t" /* why, "really" */ " WHERE true");');

my @files;
find(sub { push @files, $File::Find::name if -f && /\.(?:sql|in|c|h)$/ },
	map { "$ENV{OUTBOX_CHECKOUT}/$_" } qw(sql/install sql/source sql/update src));
cmp_ok(scalar(@files), '>', 100, 'the source is there');

my @found;
foreach my $file (sort @files)
{
	my $text = slurp_file($file);

	push @found, map { "$file: $_" } unqualified($file =~ /\.[ch]$/ ? strings_of($text) : $text);
}
is(join("\n", @found), '', 'a statement for all rows says "WHERE true"');

done_testing();
