# The library has the public API that ../api.txt records. The head of api/main.go says how to record an addition.
# A line that is gone breaks users' programs, so it needs a new major version, unless only a parameter was renamed.

use strict;
use warnings;

use OutboxGo;
use PostgreSQL::Test::Utils;
use Test::More;

needs_go();

my $program = go_build(go_library() . '/t/api', '.');
my @recorded = split(/\n/, slurp_file(go_library() . '/api.txt'));

sub api_of
{
	my ($out, $err) = run_command([ $program, @_ ]);

	die $err if $out eq '';
	return split(/\n/, $out);
}

# Returns the lines of the first list that the second lacks.
sub lacking
{
	my ($wanted, @present) = @_;
	my %is_present = map { $_ => 1 } @present;

	return join("\n", grep { !$is_present{$_} } @$wanted);
}

my @api = api_of(go_library());

is(lacking(\@recorded, @api), '', 'nothing of the recorded API is gone or changed');
is(lacking(\@api, @recorded), '', 'each addition is recorded');
unlike(go_or_die(go_library(), qw(list -deps .)), qr{jackc|lib/pq}, 'the root package imports no driver');

my $changed = PostgreSQL::Test::Utils::tempdir('changed') . '/go';

system_or_bail(qw(cp -R), go_library(), $changed);
system_or_bail(qw(find), $changed, qw(-name *.go -exec sed -i), 's/\bStopGrace\b/Grace/g; s/\bDeriveID\b/Derive/g',
	qw({} +));
like(lacking(\@recorded, api_of($changed)), $_, "a rename is noticed: $_")
  foreach qr/Options\.StopGrace field/, qr/Event\.DeriveID method/;
done_testing();
