# The analyzers and perlcritic skip only what has passed with the same input.
# Mocks stand for them, and note their calls.

use strict;
use warnings;

use File::Path qw(make_path);
use IPC::Run;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $root = checkout();
my $dir = PostgreSQL::Test::Utils::tempdir();

sub write_file
{
	my ($name, $text) = @_;

	unlink("$dir/$name");
	append_to_file("$dir/$name", $text);
	chmod(oct('755'), "$dir/$name") or die "chmod: $!";
	return;
}

# A mock refuses a file that has the word "fault".
sub write_mocks
{
	my ($version) = @_;

	write_file("bin/$_", "#!/bin/sh\n") foreach qw(cppcheck shellcheck);
	write_file("bin/$_", <<"SH") foreach qw(clang-tidy perlcritic);
#!/bin/sh
for argument; do
	case \$argument in
		--version) echo $version ;;
		src/*.c | *.pl) echo "\$argument" >>'$dir/calls'; ! grep fault "\$argument" || status=1 ;;
	esac
done
exit \${status:-0}
SH
	return;
}

# Returns the suite's verdict, and the files that its tool has read.
sub run_suite
{
	my ($suite) = @_;

	write_file('calls', '');
	my $passes = IPC::Run::run(["$dir/test/static/$suite/run"], '<', \'', '>', \my $out, '2>&1');

	note($out);
	return join(' ', $passes ? 'passes' : 'fails', sort split(/\n/, slurp_file("$dir/calls")));
}

make_path(map { "$dir/$_" } qw(bin src test/static/analyze test/static/lint verdicts));
write_file("test/static/$_", slurp_file("$root/test/static/$_"))
  foreach qw(analyze/run analyze/cppcheck.h lint/run lint/files lint/verdicts.sh);
write_file('test/static/lint/exempt.list', "calls\n");
write_file('src/a.h', "#define A 1\n");
write_file('src/a.c', qq{#include "a.h"\nint a = A;\n});
write_file($_, "/* sound */\n") foreach qw(src/b.c a.pl b.pl);
local $ENV{PATH} = "$dir/bin:$ENV{PATH}";

foreach my $case ([qw(analyze src/a.c src/b.c)], [qw(lint a.pl b.pl)])
{
	my ($suite, $one, $other) = @$case;
	local $ENV{OUTBOX_VERDICTS} = "$dir/verdicts";

	write_mocks(1);
	is(run_suite($suite), "passes $one $other", "$suite reads all files at first");
	is(run_suite($suite), 'passes', '... and then none');
	write_file($other, "/* fault */\n");
	is(run_suite($suite), "fails $other", "... but a changed one, which fails in run $_") foreach 1, 2;
	write_file($other, "/* mended */\n");
	write_mocks(2);
	is(run_suite($suite), "passes $one $other", '... and all with another version of the tool');
	append_to_file("$dir/test/static/$suite/run", "# changed\n");
	is(run_suite($suite), "passes $one $other", '... or of the script');
	if ($suite eq 'analyze')
	{
		write_file('src/a.h', "#define A 2\n");
		is(run_suite($suite), "passes $one", '... and those that include a changed header');
	}
	delete $ENV{OUTBOX_VERDICTS};
	is(run_suite($suite), "passes $one $other", '... and all without a folder for verdicts');
}

done_testing();
