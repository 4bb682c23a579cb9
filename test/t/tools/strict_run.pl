# With OUTBOX_TEST_STRICT=1, a run fails if it lacks what tests need, or if a skip is not in test/skips.list.

use strict;
use warnings;

use IPC::Run;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $root = checkout();
my $dir = PostgreSQL::Test::Utils::tempdir();

# Returns the exit code and the output of a script that has the functions of scripts/test.
sub shell
{
	my ($script) = @_;
	my $head = '. "$0/scripts/lib.sh"; . "$0/scripts/lib/skips.sh"; WORK=$1; cd "$WORK"; ';

	IPC::Run::run([ 'bash', '-euc', $head . $script, $root, $dir ], '<', \'', '>', \my $out, '2>&1');
	return ($? >> 8, $out);
}

append_to_file("$dir/clang-format", "#!/bin/sh\necho 'clang-format version 99.0.0'\n");
chmod(oct('755'), "$dir/clang-format");

foreach my $case (
	[ 'a shallow clone', 'OUTBOX_RELEASES=; git() { false; }; build_releases', qr/commit of release/ ],
	[ 'no fitting nats-server', 'configured_mirror() { false; }; find_nats NONE 98 99 sid x', qr/nats-server/ ],
	[ 'a suite that skips', 'PATH=$WORK:$PATH "$0/scripts/test" format', qr/not clang-format 14/ ])
{
	my ($name, $script, $reason) = @$case;

	foreach my $strict (0, 1)
	{
		local $ENV{OUTBOX_TEST_STRICT} = $strict;
		my ($code, $out) = shell($script);

		is($code, $strict, $strict ? "$name fails CI" : "$name fails no other run") or diag($out);
		like($out, $reason, '... and is named');
	}
}

append_to_file("$dir/tap.log", <<'LOG');
citus/features                   skipped: Citus is not installed in this PostgreSQL
citus/crashes                    skipped: another reason
relay/wire                       ok       19 tests   11 s   (3 of 4)
relay/wire                       skipped a part: needs PostgreSQL 18
bridge/kit_capture_migrations    skipped a part: needs PostgreSQL 18
LOG
is((shell('skips_of_tap tap.log | unlisted_skips'))[1],
	"citus/crashes: another reason\nrelay/wire: needs PostgreSQL 18\n",
	'a skip is allowed only with its file and its reason');

append_to_file("$dir/step.log", "ok 1 - plain\nok 2 - TLS # SKIP no openssl\n1..2\n");
is((shell('skips_of_step broker step.log | unlisted_skips'))[1], "broker: no openssl\n",
	'a skipped part of another suite counts too');

done_testing();
