# What we ask of the kernel's scheduler, and that we don't ask where a filter of
# system calls might answer by killing the process, and so restart the server.

use strict;
use warnings;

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

# Field 41 of a thread's stat: 0 is SCHED_OTHER, 3 SCHED_BATCH.
sub policy { return (split(/ /, eval { slurp_file("$_[0]/stat") } // ''))[40] // -1 }

is(policy("/proc/$relay"), 0, 'the relay is scheduled as usual');
ok(scalar(grep { policy($_) == 3 } glob("/proc/$relay/task/*")), "the NATS client's own threads don't interrupt it");

# For this process and all that it starts. In BPF: load the call's number; if it is a forbidden one, kill; allow.
my @program = ([ 0x20, 0, 0, 0 ], (map { ([ 0x15, 0, 1, $_ ], [ 0x06, 0, 0, 0x80000000 ]) } @forbidden), [ 0x06, 0, 0, 0x7fff0000 ]);
my $code = join('', map { pack('S C C L', @$_) } @program);
my $filter = pack('S x![P] P', scalar @program, $code);

syscall($prctl, 38, 1, 0, 0, 0) == 0 or die "PR_SET_NO_NEW_PRIVS: $!";
syscall($prctl, 22, 2, $filter, 0, 0) == 0 or die "PR_SET_SECCOMP: $!";
$node->restart;
$node->safe_psql($db, "SELECT outbox.enqueue('filtered', '1', 'e', '{}')");
ok(wait_published($node, $db, 1), 'under a filter an event is published');
ok(wait_replay($node, $db, start_replay($node, $db, "target_stream => 'OUTBOX'"), 'done', timeout => 20), 'and replayed');

check_no_crash($node);
done_testing();
