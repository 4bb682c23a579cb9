# On streams that drop what no consumer wants, a subscription gets every message once and
# in order, whatever interrupts it.
use strict;
use warnings;

use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');

prepare_handler($node);
foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || ())
{
	my $nats = OutboxNats->start(program => $program);

	use_server($nats);
	foreach my $case ([ 'interest', undef ], [ 'workqueue', 's.a.*' ])
	{
		my ($retention, $subject) = @$case;
		my $name = $retention . (defined $program ? ', newer server' : '');
		my %interruptions = (
			1 => sub { $node->restart },
			2 => sub { sql(q{SELECT outbox.pause_subscription('S', 'd')}); shows('pid IS NULL', "$name: paused"); sql(q{SELECT outbox.resume_subscription('S', 'd')}) },
			3 => sub { sql(q{SELECT pg_terminate_backend(pid, 60000) FROM outbox.subscriptions}) },
			4 => sub { my $before = sql('SELECT now()'); $nats->restart; shows("since > '$before'", "$name: the connection ends") },
			5 => sub { subscribe('s.*.*') });

		begin_case(qq{"retention": "$retention"}, $subject);
		# The first message of one aggregate fails, so that later messages are done before it.
		sql(q{UPDATE gate SET open_up_to = 10, refused = 1});
		publish(map { 's.a.' . ($_ == 1 ? 'first' : $_ % 3) } 1 .. 200);
		foreach my $step (1 .. 5)
		{
			ok(handled(10 * $step - 1), "$name: before interruption $step");
			$interruptions{$step}->();
			sql("UPDATE gate SET open_up_to = 10 * $step + 10");
		}
		sql(q{UPDATE gate SET open_up_to = NULL, refused = NULL});
		ok(handled(200), "$name: all are handled, each once");
		is(sql(q{SELECT count(*) FROM (SELECT sequence < lag(sequence) OVER (PARTITION BY subject ORDER BY n) FROM effects) o(back) WHERE back}), 0, "$name: in order");
		ok(wait_until(20, sub { $nats->info('S')->{messages} == 0 }), "$name: all are acknowledged");
		shows('missed = 0 AND doubts = 0', "$name: none is called missed");
		end_case();
	}

	# No message fails here, so the position has moved when the server restarts.
	begin_case('"retention": "workqueue"', 's.a.*');
	sql('UPDATE gate SET open_up_to = 13');
	publish(map { 's.a.' . $_ % 3 } 1 .. 200);
	shows('position = 13', 'work queue: some are handled');
	$node->restart;
	sql('UPDATE gate SET open_up_to = NULL');
	ok(handled(200), 'work queue: the others follow after a restart') or diag(sql('SELECT last_error FROM outbox.subscriptions'));
	end_case();
	$nats->stop;
}

check_no_crash($node);
done_testing();
