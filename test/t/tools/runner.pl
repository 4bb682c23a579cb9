# test/t/run: what it repeats and what it never repeats, what runs alone, and the
# order in which files start.

use strict;
use warnings;

use File::Basename qw(dirname);
use File::Path qw(make_path);
use FindBin;
use IPC::Run;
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
sub message { return { seq => $_[0], msg_id => "id$_[0]", headers => { 'ce-aggregatetype' => 't', 'ce-subject' => 's', 'ce-sequence' => $_[1] } } }
PERL

my $TIMEOUT = q{ok(wait_until(0.01, sub { !$first }), 'a wait');} . "\n";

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

my ($code, $out, $events) = run_files(2, slow => $TIMEOUT, good => 'pass();', skips => q{plan skip_all => 'not here';},
	still => "# Needs a quiet machine: it says so.\npass();");
is($code, 0, 'a wait that timed out beside other files is forgiven') or diag($out);
is(runs_of('slow', $events), 2, 'after a second run');
like($events, qr/^start slow\nend slow\n\z/m, 'in which it was alone');
like($out, qr/^slow +FAILED.*^repeated after a timeout: slow\n3 passed, 0 failed\n\z/ms, 'both runs are reported');
like($out, qr/^skips +skipped: not here$/m, 'a file that skips says why');
like($events, qr/\Astart still\nend still\n/, 'a file that needs a quiet machine runs alone from the start');

($code, $out) = run_files(1, partly => q{pass(); SKIP: { skip 'needs root', 2 }}, whole => 'pass();');
is(scalar(() = $out =~ /^partly +skipped a part: needs root$/mg), 1, 'a file that skips a part says why, once');
like($out, qr/\(1 of 2\)\n(?s:.*)\(2 of 2\)$/m, 'the output shows how many files have ended');

# Each of these would pass in a second run.
my %never = (
	result => $TIMEOUT . q{is($first ? 1 : 2, 2, 'a result');},
	after => qq{wait_until(0.01, sub { 0 });\n} . q{is($first ? '2,1' : '1,2', '1,2', 'an order, after a wait that is no check');},
	order => q{ok(wait_until(0.01, sub { !check_order(undef, 'S', [ message(1, 2), message(2, $first ? 1 : 3) ]) }), 'in order');},
	died => $TIMEOUT . q{die 'gone' if $first;});
my %never_with_server = (
	loss => <<'PERL',
my $node = new_cluster('main');
$node->safe_psql('postgres', "SELECT outbox.enqueue('t', '1', 'e', '{}')") if $first;
ok(wait_until(0.01, sub { !stream_differences(undef, 'S', $node, 'postgres', messages => []) }), 'nothing is missing');
PERL
	crash => <<'PERL' . $TIMEOUT);
my $node = new_cluster('main');
if ($first)
{
	kill('SEGV', $node->safe_psql('postgres', "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'"));
	$node->wait_for_log(qr/terminated by signal 11/);
}
PERL

# No more files than are repeated at most, so that their number is not the reason.
my %all = (%never, %never_with_server);
foreach my $names ([qw(result after loss)], [qw(order died crash)])
{
	($code, $out, $events) = run_files(3, map { $_ => $all{$_} } @$names);
	is($code, 1, "@$names: the run fails");
	foreach my $name (@$names)
	{
		is(runs_of($name, $events), 1, "$name: not repeated") or diag($out);
		like($out, qr/^failed: $name$/m, "$name: reported");
	}
}

($code, $out, $events) = run_files(2, gave_up => q{wait_until(0.01, sub { !$first }) or die 'no server'; pass();}, good => 'pass();');
is($code . runs_of('gave_up', $events), '02', 'a file that dies of a timeout is repeated') or diag($out);

($code, $out, $events) = run_files(1, dies => q{pass(); diag('noise') foreach 1 .. 30; die 'the reason';});
like($out, qr/^---\n(?s:.*)the reason at .*\n(?:.*\n){0,4}failed: dies$/m, 'the end of the output says what a file died of');

($code, $out, $events) = run_files(2, stuck => q{ok(wait_until(0.01, sub { 0 }), 'a wait');}, empty => '');
is(runs_of('stuck', $events), 2, 'a file is repeated only once');
like($out, qr/^failed: empty\nfailed: stuck\n0 passed, 2 failed\n\z/m, 'then it has failed, like one that tests nothing');

my ($long, $next_long) = slurp_file("$FindBin::Bin/../long.list") =~ m{^(\w+/\w+)\.pl$}mg;
($code, $out, $events) = run_files(1, 'a/short' => 'pass();', $long => 'pass();');
like($events, qr/\Astart $long\n/, 'long files start first');

($code, $out, $events) = run_files(2, short => 'pass();', $next_long => 'pass();',
	$long => q{ok(wait_until(60, sub { slurp_file("$folder/events") =~ /^start short$/m }));});
like($events, qr/^start short\n(?s:.*)^start $next_long$/m, 'but they leave half of the places to the others');

done_testing();
