# What bench/run prints, and what it puts on its page. It runs in a mock checkout, with made-up sections and no servers.

use strict;
use warnings;

use File::Basename qw(basename dirname);
use File::Copy qw(copy);
use File::Path qw(make_path);
use File::Spec;
use IPC::Run;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $checkout = checkout();
my $root = File::Spec->rel2abs(PostgreSQL::Test::Utils::tempdir());
my @files = map { s{^\Q$checkout\E/}{}r } glob("$checkout/{bench/sections,clients/*/bench}/*.sh");

# This is a new client's section.
push @files, 'clients/zig/bench/zig-queues.sh';
my @sections = map { basename($_, '.sh') } @files;
my %has_place = map { $_ => 1 } qw(queues queues-single queues-latency queues-floor queues-batches queues-shared
  python-rates python-shared);
my @of_clients = grep { !$has_place{$_} } map { m{^clients/.*/(.*)\.sh$} } @files;
my @on_page = (qw(peers peers-replicas peers-load debezium drain replicas latency enqueue writers subscribe queues
	capture bridge bridge-capture bridge-queues replay requests depth dotnet dotnet-queues), @of_clients);

make_path(map { "$root/$_" } 'scripts/lib', 'clients/dotnet', map { dirname($_) } @files);
copy("$checkout/bench/$_", "$root/bench") or die "$_: $!"
  foreach qw(run lib.sh report.sh versus.sh against.sh plot.awk);
append_to_file("$root/$_", '') foreach qw(bench/brokers.sh scripts/lib/compiler_cache.sh);
append_to_file("$root/scripts/lib.sh", <<'SH');
PG_CONFIG=true
for mock in need need_extension prepare_packages install_extension quietly start_nats nats-server stop_brokers \
	empty_stream_elsewhere use_compiler_cache; do
	eval "$mock() { :; }"
done
say() { echo "$*"; }
title() { echo "$*"; }
die() { echo "$*"; exit 1; }
git() { [ "$3" != rev-parse ] || echo "$COMMIT"; }
make_work_folder() { WORK=$(mktemp -d "$ROOT/work.XXXXXX"); ln -s "$ROOT" "$WORK/src"; }
SH
foreach my $file (@files)
{
	my $function = basename($file, '.sh') =~ tr/-/_/r;

	append_to_file("$root/$file", <<'SH' =~ s/NAME/$function/gr);
run_NAME() { [ "$section" != "$FAILING" ]; record rate 50; }
report_NAME() {
	printf '## %s: made up\n\nThe rate is %s.\n' "$section" "$(median rate)"
	target "rate of $section" rate at_least 100
	plot "$section" Rate events/s ours=rate
}
SH
}

# Returns the exit code and the output.
sub bench
{
	my ($arguments, %with) = @_;
	my $out = '';

	local @ENV{qw(ROOT COMMIT FAILING)} = ($root, $with{commit} // 'c0ffee1', $with{failing} // '');
	IPC::Run::run([ 'bash', "$root/bench/run", @$arguments ], '<', \undef, '>&', \$out);
	return ($? >> 8, $out);
}

sub page { return slurp_file("$root/bench/RESULTS.md") }
sub headings { return [ $_[0] =~ /^## ([\w-]+):/mg ] }

sub plots
{
	return [ sort map { basename($_, '.svg') } glob("$root/bench/plots/*") ];
}

my ($status, $out) = bench(['--all']);

is($status, 0, 'a missed target does not fail the run') or diag($out);
is_deeply([ sort @{ headings($out) } ], [ sort @sections ], '--all prints every section');
like($out, qr/^## held:.*rate of drain [^\n]*missed.*rate of held [^\n]*missed/ms, 'and then the verdicts');
is_deeply(headings(page()), \@on_page, 'the page has only its own sections');
is_deeply(plots(), [ sort @on_page ], 'and their plots');
unlike(page(), qr/target|verdict|missed/, 'and no verdict');

my @others = grep { $_ ne 'bridge' } @on_page;

($status, $out) = bench([], failing => 'bridge');
is($status, 1, 'a failing section fails the run');
is_deeply(headings($out), \@others, 'a plain run measures only the sections of the page');
is_deeply(headings(page()), \@others, 'the page has the others, and no old figures of the failed one');
is_deeply(plots(), [ sort @others ], 'a plot that it does not show is removed');

bench([qw(--keep bridge held)]);
is_deeply(headings(page()), \@on_page, '--keep puts a section in its place, if it has one');
is(scalar(() = page() =~ /c0ffee1/g), 1, 'the commit stands once');

bench([qw(--keep drain)], commit => 'c0ffee2');
bench([qw(--keep --rounds 2 replay)]);
like(page(), qr/\A.*\n\n.*c0ffee1.*--rounds 5/, '--keep leaves the head');
like(page(), qr/^## drain:.*\n\n.*c0ffee2/m, 'a section of another commit says so');
like(page(), qr/^## replay:.*\n\n.*--rounds 2/m, 'and so does one with other rounds');

my $before = page();

foreach my $arguments (['drain'], ['--quick'], [qw(--keep held)], [qw(--keep replay)],
	[ qw(drain held --output), "$root/elsewhere/report.md" ])
{
	bench($arguments, commit => 'c0ffee3', failing => 'replay');
	is(page(), $before, "the page is unchanged by @$arguments");
}
is_deeply(headings(slurp_file("$root/elsewhere/report.md")), [qw(drain held)], '--output takes any section');
done_testing();
