# Each published module has the public API that its api.txt records. The head of list-api says how to add to that.
# A line that is gone breaks users' programs, so it needs a new major version. So does a new abstract method of an
# interface that they implement.

use strict;
use warnings;

use OutboxJava;
use PostgreSQL::Test::Utils;
use Test::More;

needs_java();

sub api_of
{
	my ($folder) = @_;
	my ($out, $err) = run_command([ java_library() . '/t/list-api', $folder ]);

	die $err if $out eq '';
	return split(/\n/, $out);
}

sub recorded_api_of { my ($folder) = @_; return [ split(/\n/, slurp_file("$folder/api.txt")) ] }

# Returns the lines of the first list that the second lacks.
sub lacking
{
	my ($wanted, $present) = @_;
	my %is_present = map { $_ => 1 } @$present;

	return join("\n", grep { !$is_present{$_} } @$wanted);
}

foreach my $module (published_modules())
{
	my $folder = java_library() . "/$module";
	my ($recorded, $api) = (recorded_api_of($folder), [ api_of($folder) ]);

	is(lacking($recorded, $api), '', "$module: nothing of the recorded API is gone or changed");
	is(lacking($api, $recorded), '', "$module: each addition is recorded");
	unlike(join("\n", @$api), qr/\.internal\./, "$module: no internal type is part of it");
}

my $changed = PostgreSQL::Test::Utils::tempdir('changed');

system_or_bail(qw(cp -R), java_library() . '/core/target', $changed);
system_or_bail(qw(sed -i s/stopGrace/stopDelay/g), "$changed/target/classes/pgoutbox/QueueWorker\$Builder.class");
like(lacking(recorded_api_of(java_library() . '/core'), [ api_of($changed) ]), qr/stopGrace/, 'a rename is noticed');
done_testing();
