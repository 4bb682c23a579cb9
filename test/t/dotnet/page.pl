# The C# of the manual is the example's or a test's, and the files that users copy know nothing of that example.

use strict;
use warnings;

use OutboxDocs;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

sub without_indentation { return $_[0] =~ s/^ +//mgr }

my $example = checkout() . '/examples/dotnet';
my @sources = (glob("$example/*/{,Migrations/}*.cs"), glob(checkout() . '/test/dotnet/{,Queues/}*.cs'));
my $code = without_indentation(join('', map { slurp_file($_) } @sources));
my @blocks = grep { $_->{language} eq 'csharp' } map { blocks("$_.md") }
  qw(docs/dotnet docs/schema-migrations clients/dotnet/README examples/dotnet/README);

cmp_ok(scalar(@blocks), '>=', 5, 'the page has code');
foreach my $block (@blocks)
{
	# A line "// ..." stands for what the page leaves out.
	my $pattern = join('.*', map { quotemeta } split(m{^// \.\.\.\n}m, without_indentation($block->{text})));

	ok($code =~ /$pattern/s, "the code at line $block->{line} is the example's");
}
unlike(slurp_file("$example/Outbox/$_.cs"), qr/conference|registration|attendee|invoice|billing/i, "$_.cs is general")
  foreach qw(Consumer);

my ($setting) = page_text('docs/schema-migrations.md') =~ /^\| DbUp \|.*?`(.*?)`/m or die 'DbUp has no setting';
ok(slurp_file(checkout() . '/test/dotnet/Migrating.cs') =~ /\.\Q$setting\E/, "DbUp is tested with the page's setting");
done_testing();
