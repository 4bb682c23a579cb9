# In a key-value bucket, a value that a later one has replaced is no loss. One that may have expired or was purged is in doubt.
use strict;
use warnings;

use OutboxStreams qw(ask);
use OutboxSubscribe qw(prepare_handler use_server publish shows sql);
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');

sub put { my @keys = @_; return publish(map { "\$KV.b.$_" } @keys) }
sub pause { sql(q{SELECT outbox.pause_subscription('KV_b', 'd')}); return shows('pid IS NULL', 'paused') }
sub resume { return sql(q{UPDATE gate SET refused = NULL; SELECT outbox.resume_subscription('KV_b', 'd')}) }

sub configure
{
	my ($nats, $verb, %more) = @_;
	my $answer = ask($nats, "STREAM.$verb.KV_b", { name => 'KV_b', subjects => ['$KV.b.>'], max_msgs_per_subject => 1, discard => 'new',
			allow_rollup_hdrs => \1, deny_delete => \1, allow_direct => \1, duplicate_window => 100_000_000, %more });

	die $answer->{error}{description} if $answer->{error};
	return;
}

prepare_handler($node);
foreach my $case ([ undef, 'NULL' ], [ $ENV{NEWER_NATS_SERVER} || undef, q{'$KV.b.*'} ])
{
	my ($program, $filter) = @$case;
	my $nats = OutboxNats->start(program => $program);

	use_server($nats);
	configure($nats, 'CREATE');
	put('a');
	sql("SELECT outbox.subscribe('KV_b', 'd', 'public.handle', subject => $filter)");
	shows('position = 1', "filter $filter: the first value is handled");
	pause();
	put(qw(a a b c c));
	resume();
	shows('position = 6 AND missed = 0 AND doubts = 0', 'values that were replaced meanwhile are no loss');

	sql('UPDATE gate SET refused = 7');
	put('b');
	ok(wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.subscription_failure'), 'the handler fails on a value');
	pause();
	put('b');
	resume();
	shows('position = 8 AND missed = 0 AND doubts = 0 AND last_error IS NULL', 'it is replaced, and its failure is forgotten');
	is(sql(q{SELECT string_agg(sequence::text, ' ' ORDER BY n) FROM effects}), '1 3 4 6 8', 'the last value of each key was handled');

	pause();
	put('d');
	if ($filter eq 'NULL')
	{
		configure($nats, 'UPDATE', max_age => 100_000_000);
		wait_until(20, sub { $nats->info('KV_b')->{messages} == 0 }) or die 'the values do not expire';
		configure($nats, 'UPDATE', max_age => 3600_000_000_000);
		put('e');
	}
	else
	{
		$nats->api('STREAM.PURGE.KV_b', '');
	}
	resume();
	shows('missed = 0 AND doubts > 0', 'a value that has gone without a successor is in doubt');
	sql(q{SELECT outbox.unsubscribe('KV_b', 'd', forget => true); TRUNCATE effects});
	$nats->stop;
}

check_no_crash($node);
done_testing();
