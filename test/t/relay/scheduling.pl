# The relay wakes no threads for its events; and nobody asks anything of the kernel's scheduler
# where a filter of system calls might answer by killing the process, and so restart the server.

use strict;
use warnings;

use List::Util qw(sum0);
use OutboxReplay;
use OutboxTest;
use POSIX qw(uname);
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

# Numbers of prctl, setpriority and sched_setscheduler.
my %calls = (x86_64 => [ 157, 141, 144 ], aarch64 => [ 167, 140, 119 ]);
my ($prctl, @forbidden) = @{ $calls{ (uname())[4] } // [] };

plan skip_all => 'the numbers of system calls are not known' if !defined $prctl;
plan skip_all => 'system calls are filtered already' if syscall($prctl, 21, 0, 0, 0, 0) != 0;    # PR_GET_SECCOMP

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
my $db = 'postgres';
my $relay = wait_relay($node, $db);

# How often the threads beside the main one have gone to sleep.
sub sleeps
{
	return sum0(map { (eval { slurp_file("$_/status") } // '') =~ /^voluntary_ctxt_switches:\s*(\d+)/m } grep { !m{/$relay$} } glob("/proc/$relay/task/*"));
}

SKIP:
{
	my ($minor) = slurp_file("/proc/$relay/maps") =~ /libnats\.so\.3\.(\d+)/;

	skip 'a libnats above BROKER_LIBRARY_KNOWN_UP_TO', 1 if !defined $minor || $minor > 14;
	my $before = sleeps();
	$node->safe_psql($db, "SELECT count(outbox.enqueue('many', i::text, 'e', '{}')) FROM generate_series(1, 20000) i");
	wait_drained($node, $db) or die 'not published';
	cmp_ok(sleeps() - $before, '<', 20, "the NATS client's own threads sleep through a drain");
}

# For this process and all that it starts. In BPF: load the call's number; if it is a forbidden one, kill; allow.
my @program = ([ 0x20, 0, 0, 0 ], (map { ([ 0x15, 0, 1, $_ ], [ 0x06, 0, 0, 0x80000000 ]) } @forbidden), [ 0x06, 0, 0, 0x7fff0000 ]);
my $code = join('', map { pack('S C C L', @$_) } @program);
my $filter = pack('S x![P] P', scalar @program, $code);

syscall($prctl, 38, 1, 0, 0, 0) == 0 or die "PR_SET_NO_NEW_PRIVS: $!";
syscall($prctl, 22, 2, $filter, 0, 0) == 0 or die "PR_SET_SECCOMP: $!";
$node->restart;
$node->safe_psql($db, "SELECT outbox.enqueue('filtered', '1', 'e', '{}')");
ok(wait_published($node, $db), 'under a filter an event is published');
ok(wait_replay($node, $db, start_replay($node, $db, "target_stream => 'OUTBOX', aggregate_type => 'filtered'"), 'done', timeout => 20), 'and replayed');

check_no_crash($node);
done_testing();
