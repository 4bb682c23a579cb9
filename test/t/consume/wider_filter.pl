# A work queue keeps the messages that no filter matches. A subscription that widens its filter handles those.

use strict;
use warnings;

use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');

prepare_handler($node);
foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || ())
{
	use_server(OutboxNats->start(program => $program));
	begin_case('"retention": "workqueue"', 's.a');
	publish(qw(s.b s.a) x 5);
	handled(5) or die 'the messages are not handled';
	sql(q{SELECT outbox.alter_subscription('S', 'd', subject => 's.>')});
	ok(handled(10), 'the earlier messages of the new subjects are handled, and none twice');
	shows('missed = 0 AND doubts = 0', 'without an alarm');
	end_case();
}

check_no_crash($node);
done_testing();
