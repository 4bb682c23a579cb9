# Today's outbox-top on the extension and the kit of release 1.7.0.

use strict;
use warnings;

use OutboxRelease;
use OutboxSql;
use OutboxTest;
use OutboxTop;
use Test::More;

my $install = release_install('1.7.0');
my $node = new_cluster('main', install_path => $install->{path});

use_node($node);
sql('CREATE ROLE app LOGIN; CREATE ROLE operator LOGIN; CREATE DATABASE source');
sql_in('source', release_kit('1.7.0'));
foreach my $db (qw(postgres source))
{
	sql_in($db, q{
		SELECT outbox.grant_consumer('app'), outbox.grant_operator('operator');
		SET ROLE app;
		SELECT outbox.subscribe_queue('OUTBOX', 'billing')});
	foreach my $role (qw(app operator))
	{
		sql_in($db, q{
			SET outbox.queue_testing = on;
			SET ROLE app;
			SELECT outbox.erase_received('order', 'a');
			SELECT outbox.put_message('billing', 'order', 'a', type, '{}') FROM unnest('{first, second}'::text[]) type;
			SELECT outbox.give_back('billing', event_id, attempt, 'no', '1 hour') FROM outbox.receive('billing')});
		open_top($node, $role, '-d', $db, qw(-v failing));
		shows(qr/Messages failing 1  parked 0/, "$role in $db: a failing message");
		press('enter', $role eq 'app' ? qr/^payload +\{\}/m : qr/^payload +Only role app/m, 'its details');
		press('D', qr/Discard this message/, 'a question');
		press('y', qr/Retry the 1 message behind it/, 'a discard');
		press('y', qr/1 message will be tried/, 'a retry');
		is(sql_in($db, 'SELECT (message).event_type, parked FROM outbox.queued_message'), 'second|f',
			'with their effects');
		press('9', qr{^OUTBOX/billing .* 1 +\S+ +\S+ +0\b}m, 'its queue');
	}
}
close_top();
done_testing();
