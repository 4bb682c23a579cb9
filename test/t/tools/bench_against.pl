# bench/run --against gives each side its own product, and the checkout's sections. It runs in a mock checkout with a
# git history, a made-up section and no servers. The mock extension and library are files that hold a number.

use strict;
use warnings;

use File::Basename qw(dirname);
use File::Copy qw(copy);
use File::Path qw(make_path);
use File::Spec;
use IPC::Run;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $root = File::Spec->rel2abs(PostgreSQL::Test::Utils::tempdir());

sub write_files
{
	my %text_of = @_;

	foreach my $file (keys %text_of)
	{
		make_path(dirname("$root/$file"));
		unlink("$root/$file");
		append_to_file("$root/$file", $text_of{$file});
	}
	return;
}

sub git
{
	my @words = @_;

	return system_or_bail(qw(git -c user.name=test -c user.email=test@localhost -C), $root, @words);
}

# Returns the exit code and the output.
sub bench
{
	my @arguments = @_;
	my $out = '';

	local $ENV{ROOT} = $root;
	IPC::Run::run([ 'bash', "$root/bench/run", @arguments ], '<', \undef, '>&', \$out);
	return ($? >> 8, $out);
}

write_files(extension => 200, 'clients/mock/src/library' => 10, 'clients/mock/bench/program' => 1);
git(qw(init -q));
git(qw(add .));
git(qw(commit -q -m earlier));
git(qw(tag earlier));

write_files(extension => 300, 'clients/mock/src/library' => 5, 'clients/mock/bench/program' => 2,
	'bench/brokers.sh' => '', 'scripts/lib/compiler_cache.sh' => '', 'scripts/lib.sh' => <<'LIB',
PG_CONFIG=true PG_BIN=/bin
for mock in need prepare_packages start_nats stop_nats nats-server stop_brokers stop_postgres empty_stream_elsewhere \
	use_compiler_cache copy_postgres; do
	eval "$mock() { :; }"
done
say() { echo "$*"; }
title() { echo "$*"; }
die() { echo "$*"; exit 1; }
make_work_folder() { WORK=$(mktemp -d); }
install_extension() { cp -r "$ROOT" "$WORK/src"; installed=$WORK/src/extension; }
quietly() { [[ $* != *DESTDIR* ]] || cp "$3/extension" "$3/../extension"; }
use_postgres() { installed=${1%/bin}/extension; }
LIB
	'bench/sections/drain.sh' => <<'SECTION');
run_drain() {
	mkdir "$WORK/once"
	[ "$(cat "$installed")" != "${FAILING:-}" ]
	record extension "$(cat "$installed")"
	record library "$(cat "$WORK/src/clients/mock/src/library")"
	record program "$(cat "$WORK/src/clients/mock/bench/program")"
	record rounds "$rounds"
	record lost 0
}
SECTION
copy(checkout() . "/bench/$_", "$root/bench") or die "$_: $!" foreach qw(run lib.sh report.sh versus.sh against.sh);

my ($status, $out) = bench(qw(--against earlier --rounds 3 drain));
my %row = map { /^\| (\w+) \| (.*) \|$/ } split(/\n/, $out =~ s/ \([\d.]+ to [\d.]+\)//gr);

is($status, 0, 'each turn has a new work folder') or diag($out);
is($row{extension}, '200 | 300 | 1.500', "the ratio is the checkout's extension over the commit's");
is($row{library}, '10.00 | 5.00 | 0.500', 'each side has its own library');
is($row{program}, '2.00 | 2.00 | 1.000', "both have the checkout's benchmark of that library");
is($row{lost}, '0.00 | 0.00 | ', 'nothing is divided by 0');
is($row{rounds}, '1.00 | 1.00 | 1.000', 'a turn has one round');
is(join(' ', $out =~ /^  the (\w+)$/mg), 'commit tree tree commit commit tree', 'the sides take turns at being first');

foreach my $failing (200, 300)
{
	local $ENV{FAILING} = $failing;
	($status, $out) = bench(qw(--against earlier drain));
	is($status, 1, 'a failure on either side fails the run');
	unlike($out, qr/^## drain/m, '... and gives no ratios');
}

like((bench(qw(--against unknown drain)))[1], qr/has no commit unknown/, 'an unknown commit is refused');
is((bench(qw(--against earlier), @$_))[0], 2, 'a comparison cannot write the page') foreach [], [qw(--keep drain)];
done_testing();
