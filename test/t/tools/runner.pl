# test/t/run: what fails a file and what is shown of it, what runs alone, and the
# order in which files start.

use strict;
use warnings;

use File::Basename qw(dirname);
use File::Path qw(make_path);
use FindBin;
use IPC::Run;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $dir = PostgreSQL::Test::Utils::tempdir_short();

# Each file notes its start and its end. $first is true in its first run.
my $HEAD = <<'PERL';
use strict;
use warnings;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;
my ($folder, $name) = $0 =~ m{(.*)/t/(.+)\.pl$};
my $first = slurp_file("$folder/events") !~ /^start $name$/m;
append_to_file("$folder/events", "start $name\n");
END { append_to_file("$folder/events", "end $name\n") }
PERL

# Runs files with these bodies. Returns the exit code, the output, and the starts and ends in their order.
sub run_files
{
	my ($jobs, %bodies) = @_;
	my @files = map { "$dir/t/$_.pl" } sort keys %bodies;
	my $out = '';

	make_path(map { dirname($_) } @files);
	unlink("$dir/events", @files);
	append_to_file("$dir/events", '');
	append_to_file("$dir/t/$_.pl", "$HEAD$bodies{$_}\ndone_testing();\n") foreach keys %bodies;
	local $ENV{TAP_JOBS} = $jobs;
	IPC::Run::run([ "$FindBin::Bin/../run", "$dir/out", @files ], '<', \'', '>', \$out, '2>&1');
	return ($? >> 8, $out, slurp_file("$dir/events"));
}

sub runs_of
{
	my ($name, $events) = @_;

	return scalar(() = $events =~ /^start $name$/mg);
}

my ($code, $out, $events) = run_files(2, good => 'pass();', skips => q{plan skip_all => 'not here';},
	still => "# Needs a quiet machine: it says so.\npass();");
is($code, 0, 'files that pass or skip make a run that passes') or diag($out);
like($out, qr/^skips +skipped: not here$/m, 'a file that skips says why');
like($events, qr/\Astart still\nend still\n/, 'a file that needs a quiet machine runs alone from the start');

($code, $out) = run_files(1, partly => q{pass(); SKIP: { skip 'needs root', 2 }}, whole => 'pass();');
is(scalar(() = $out =~ /^partly +skipped a part: needs root$/mg), 1, 'a file that skips a part says why, once');
like($out, qr/\(1 of 2\)\n(?s:.*)\(2 of 2\)$/m, 'the output shows how many files have ended');

($code, $out) = run_files(1, helped => q{diag('notice: a restart'); diag('chatter'); pass();});
like($out, qr/^helped +notice: a restart$/m, 'a notice is shown although its file passes');
unlike($out, qr/chatter/, '... and its other output is not');

# Each of these would pass in a second run.
my $wait = q{wait_until(0.01, sub { !$first })};
my %waits = (
	checked => "ok($wait);",
	void => qq{$wait; append_to_file("\$folder/events", "went on\\n"); pass();},
	unread => "my \$result = $wait; pass();",
	caught => "eval { $wait }; pass();",
	wrapped => "sub await { return 1 if $wait; return 0 } await(); pass();",
	never => q{never_within(0.01, sub { 1 }) if $first; pass();});

($code, $out, $events) = run_files(2, %waits);
is($code, 1, 'a wait that runs out fails the run');
foreach my $name (sort keys %waits)
{
	like($out, qr/^failed: $name$/m, "$name: it fails its file");
	is(runs_of($name, $events), 1, "$name: which is not repeated");
}
unlike($events, qr/went on/, 'a wait in void context ends its file');

my $server = <<'PERL';
my $node = new_cluster('main', nats => OutboxNats->start);
append_to_file("$folder/events", 'relay ' . wait_relay($node, 'postgres') . "\n");
PERL

# Yama can forbid gdb to attach. The output then says so in place of the stack.
my $yama = '/proc/sys/kernel/yama/ptrace_scope';
my $frame = -e $yama && slurp_file($yama) > 0 ? 'no stack' : 'OutboxRelayMain';
my $stack = qr/outbox relay.*\n(?:#? {4}.*\n)*.*$frame/;

($code, $out) = run_files(2, silent => $server . q{wait_published($node, 'postgres', 1, timeout => 0.01);});
like($out, $stack, 'a wait that runs out shows the stacks of the workers');

{
	# The runner stands still until the servers run, so that a slow start does not count as the hang.
	local $ENV{TAP_SECONDS} = 8;
	($code, $out, $events) = run_files(2, deaf => q{$SIG{TERM} = 'IGNORE'; pass(); sleep(600);},
		hangs => "kill('STOP', getppid()); eval { $server }; kill('CONT', getppid()); pass(); sleep(600);");
}
is($code . runs_of('hangs', $events), '11', 'a file that hangs fails the run, and is not repeated');
like($out, qr/^failed: deaf, which hung\nfailed: hangs, which hung$/m, 'even if it ignores the signal to end');
like($out, $stack, 'the output has the stacks of the workers');
like($out, qr/^--- end of hangs_main\.log:$/m, 'the log of PostgreSQL');
like($out, qr/^--- end of \S+nats1\.log:$/m, 'and the log of NATS');
ok(wait_until(30, sub { !kill(0, $events =~ /^relay (\d+)$/m) }), 'its servers are stopped');

($code, $out, $events) = run_files(1, dies => q{pass(); diag('noise') foreach 1 .. 30; die 'the reason';});
like($out, qr/^---\n(?s:.*)the reason at .*\n(?:.*\n){0,4}failed: dies$/m, 'the end of the output says what a file died of');

($code, $out) = run_files(2, empty => '', todo => q{pass(); Test::More->builder->todo_skip('later');});
like($out, qr/^failed: empty\nfailed: todo\n/m, 'a file fails if it tests nothing, or puts a check off');

append_to_file("$dir/t/each.pl", $HEAD . 'diag("notice: from $ENV{OUTBOX_TEST_UPDATE_FROM}"); pass(); done_testing();');
($out) = run_command([ "$FindBin::Bin/../run", "$dir/out", map { "$dir/t/each.pl:$_" } qw(1.0.0 1.1.0) ]);
is_deeply({ $out =~ /^(\S+) +notice: from (.*)/mg }, { 'each-1.0.0' => '1.0.0', 'each-1.1.0' => '1.1.0' },
	'a file runs once for each release that it is given, under a name of its own');

append_to_file("$dir/t/sized.pl", $HEAD . 'diag("notice: " . usual_or_full qw(few all)); pass(); done_testing();');
($out) = run_command([ "$FindBin::Bin/../run", "$dir/out", "$dir/t/sized.pl", "$dir/t/sized.pl:full" ]);
is_deeply({ $out =~ /^(\S+) +notice: (.*)/mg }, { sized => 'few', 'sized-full' => 'all' },
	'only the full run of a file has all its cases');

my ($long, $next_long) = slurp_file("$FindBin::Bin/../long.list") =~ m{^(\w+/\w+)\.pl$}mg;
($code, $out, $events) = run_files(1, 'a/short' => 'pass();', $long => 'pass();');
like($events, qr/\Astart $long\n/, 'long files start first');

($code, $out, $events) = run_files(2, short => 'pass();', $next_long => 'pass();',
	$long => q{ok(wait_until(60, sub { slurp_file("$folder/events") =~ /^start short$/m }));});
like($events, qr/^start short\n(?s:.*)^start $next_long$/m, 'but they leave half of the places to the others');

done_testing();
