# alter_subscription() changes the options that it is given and no others, for all partitions,
# and whatever has become of the role and the handler.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "max_worker_processes = 12\noutbox.retry_max_delay = 200ms");
use_node($node, $db);
my $options = 'subject, handler, run_as, ordered, max_attempts, ack_wait, batch_size, poison_policy, inbox, skip_markers';

sub as_service { my ($query) = @_; return sql("SET ROLE service; $query") }
sub shown { my ($columns) = @_; return sql("SELECT $columns FROM outbox.subscriptions ORDER BY stream") }
sub alter { my ($arguments) = @_; return "SELECT outbox.alter_subscription('OUTBOX', 'd', $arguments);" }
sub becomes { my ($query, $name) = @_; return ok(wait_for_query($node, $db, $query), $name) }

sub refused
{
	my ($role, $query, $state) = @_;
	my @errors = sqlstates($node, $db, "SET ROLE $role; $query");

	return is($errors[0][0], $state, "refused for $role: $query");
}

sql(q{
	CREATE ROLE service LOGIN; CREATE ROLE stranger LOGIN; CREATE ROLE operator; CREATE ROLE gone LOGIN; CREATE ROLE gone_too LOGIN;
	SELECT outbox.grant_consumer('service'), outbox.grant_consumer('stranger'), outbox.grant_operator('operator');
	CREATE TABLE effects (id text);
	CREATE TABLE conflict ();
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $$
	BEGIN
		IF EXISTS (TABLE public.conflict) THEN
			RAISE serialization_failure;
		END IF;
		INSERT INTO public.effects VALUES (m.aggregate_id);
	END $$;
	CREATE FUNCTION other(outbox.message) RETURNS void LANGUAGE sql AS '';
	CREATE FUNCTION secret(outbox.message) RETURNS void LANGUAGE sql AS '';
	REVOKE ALL ON FUNCTION secret FROM PUBLIC});
as_service(q{SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle')});

sql(q{INSERT INTO conflict DEFAULT VALUES; SELECT outbox.enqueue('order', '1', 'placed', '{}')});
becomes('SELECT last_error IS NOT NULL FROM outbox.subscriptions', 'a failure that uses no attempt is shown');
sql('DELETE FROM conflict');
becomes('SELECT count(*) = 1 FROM effects', 'the retry succeeds');
is(shown('last_error'), '', '... and clears the error');
is(sql(q{SELECT count(*) FROM outbox.health() WHERE reason = 'subscription_failing'}), 0, '... and the warning');

sql(q{SELECT outbox.subscribe('OUTBOX', 'orphan', 'public.other', run_as => 'gone_too'); DROP ROLE gone_too});
is($node->psql($db, q{SELECT outbox.subscribe('OUTBOX', 'orphan', 'public.other')}), 0, 'a superuser subscribes again after the role has gone');
sql(q{SELECT outbox.unsubscribe('OUTBOX', 'orphan', forget => true)});

is(as_service("SELECT $options FROM outbox.subscriptions"), '|public.handle|service|t|10|00:00:30|100|park|OUTBOX/d|f', 'the defaults');
as_service(q{SELECT outbox.pause_subscription('OUTBOX', 'd');}
	  . alter(q{subject => 'outbox.>', max_attempts => 3, poison_policy => 'skip', skip_markers => true})
	  . alter(q{handler => 'public.other', ordered => false, ack_wait => '5 s', batch_size => 7, inbox => 'billing'}));
is(shown("$options, state"), 'outbox.>|public.other|service|f|3|00:00:05|7|skip|billing|t|paused', 'each call changes only what it names');
is(sql(q{SELECT count(*) FROM outbox.inbox WHERE consumer = 'billing'}), 1, 'the new inbox knows what was handled');
as_service(q{SELECT outbox.subscribe('OUTBOX', 'd', 'public.other', subject => 'outbox.>')});
is(shown($options), 'outbox.>|public.other|service|t|10|00:00:30|100|skip|billing|t', 'subscribe() leaves the options that it lacks');

my $unfiltered = q{SELECT outbox.subscribe('OUTBOX', 'd', 'public.other', run_as => 'service');};
my ($remove_filter) = ($node->psql($db, "BEGIN; $unfiltered ROLLBACK"))[2] =~ /ERROR: .*HINT: .*(SELECT .*?;)/s;

ok(defined($remove_filter), 'subscribe() without a subject does not remove the filter');
like(sql("BEGIN; $remove_filter $unfiltered SELECT subject IS NULL FROM outbox.subscriptions; ROLLBACK"), qr/^t\z/m,
	'its hint does');
as_service(alter(q{subject => '', inbox => ''}));
is(shown('subject, inbox'), '|OUTBOX/d', 'an empty text restores the default');
like(($node->psql($db, alter('from_now => true')))[2], qr/WARNING: +from_now/, 'from_now does not move a subscription in silence');

refused('service', alter($_), '22023')
  foreach q{poison_policy => 'drop'}, q{inbox => repeat('x', 256)}, 'batch_size => 0', 'max_attempts => 0', q{subject => 'a..b'};
refused('service', alter($_), '42501') foreach q{run_as => 'stranger'}, q{handler => 'public.secret'};
refused('service', alter(q{handler => 'now'}), '42P13');
refused($_, alter('batch_size => 1'), '42501') foreach qw(stranger operator);
refused('service', q{SELECT outbox.alter_subscription('OUTBOX', 'unknown');}, '42704');

sql(alter(q{run_as => 'gone'}) . 'DROP ROLE gone; DROP FUNCTION other;' . alter('batch_size => 9') . alter(q{run_as => 'service'}));
as_service(alter(q{poison_policy => 'block'}));
sql(q{SELECT outbox.enqueue('order', '2', 'placed', '{}'); ALTER ROLE service RENAME TO renamed;} . alter(q{handler => 'public.handle'}));
sql('ALTER ROLE renamed RENAME TO service;' . alter(q{run_as => 'service'}));
becomes('SELECT count(*) = 2 FROM effects', 'options are changed one by one while the role and the handler are gone');

as_service(alter(q{inbox => 'billing'}) . q{SELECT outbox.unsubscribe('OUTBOX', 'd', forget => true)});
is(sql('SELECT consumer, count(*) FROM outbox.inbox GROUP BY 1'), 'billing|2', 'a consumer cannot empty an inbox by naming it');

sql(q{
	CREATE FUNCTION refuse(outbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN RAISE 'refused'; END $$;
	SELECT outbox.subscribe('OUTBOX', 'failing', 'public.refuse', subject => 'outbox.order.1.>', max_attempts => 100000)});
becomes(q{SELECT last_error = 'refused' FROM outbox.subscriptions}, 'a message keeps failing');
sql(q{SELECT outbox.alter_subscription('OUTBOX', 'failing', max_attempts => 1)});
becomes('SELECT count(*) = 1 FROM outbox.parked_messages', 'a lower max_attempts parks it');
is(sql('SELECT last_error FROM outbox.parked_messages'), 'refused', '... for its own error, and not as if it had ended the worker');
sql(q{SELECT outbox.unsubscribe('OUTBOX', 'failing', forget => true)});

sql(q{SELECT outbox.route('order', 'ORDERS', partitions => 2)});
as_service(q{
	SELECT outbox.subscribe('ORDERS', 'd', 'public.handle')});
is(shown('poison_policy'), "park\npark", 'partitions have the default policy');
as_service(q{
	SELECT outbox.alter_subscription('ORDERS', 'd', subject => 'orders.*.order.>', poison_policy => 'block', inbox => 'billing')});
is(shown('subject, poison_policy'), "orders.0.order.>|block\norders.1.order.>|block", 'all partitions are changed');
sql(q{SELECT outbox.pause('order'); SELECT outbox.route('order', 'ORDERS', partitions => 3)});
as_service(q{SELECT outbox.subscribe('ORDERS', 'd', 'public.handle', subject => 'orders.*.order.>')});
is(shown('poison_policy, inbox'), join("\n", ('block|billing') x 3), 'a new partition gets the options of the others');

done_testing();
