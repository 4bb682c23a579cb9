# An operator may use what the remedies of outbox.health() name, for the subscriptions of all roles.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main');
use_node($node);

# The output, or the error.
sub as_role
{
	my ($role, $query) = @_;
	my (undef, $out, $err) = $node->psql('postgres', $query, extra_params => [ '-U', $role ]);

	return $err eq '' ? $out : $err;
}

sql(q{
	CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; CREATE ROLE chief LOGIN;
	SELECT outbox.grant_consumer('app'), outbox.grant_consumer('other'), outbox.grant_operator('chief');
	CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.subscribe('S', 'd', 'public.handle', run_as => 'app');
	INSERT INTO outbox.parked_message (subscription, message, error_code, last_error, attempts)
	SELECT id, json_populate_record(NULL::outbox.message, '{}'), 'P0001', 'refused', 1 FROM outbox.subscription;
	INSERT INTO outbox.subscription_loss SELECT id, 1, 0, 1, 1 FROM outbox.subscription});

foreach my $case ([ pause_subscription => 't' ], [ retry_parked => 1 ], [ discard_parked => 1 ], [ forget_missed => 't' ], [ resume_subscription => 't' ])
{
	my ($function, $result) = @$case;

	like(as_role('other', "SELECT outbox.$function('S', 'd')"), qr/belongs to another role/, "$function: not for another consumer");
	is(as_role('chief', "SELECT outbox.$function('S', 'd')"), $result, "$function: for an operator");
}

# An operator keeps subscriptions running, but does not decide which code runs.
sql(q{SELECT outbox.grant_consumer('chief')});
foreach my $call (q{unsubscribe('S', 'd')}, q{subscribe('S', 'd', 'public.handle')})
{
	like(as_role('chief', "SELECT outbox.$call"), qr/belongs to another role/, "$call: not for an operator who is a consumer too");
}
sql(q{SELECT outbox.revoke_operator('chief')});
like(as_role('chief', q{SELECT outbox.pause_subscription('S', 'd')}), qr/belongs to another role/, 'a former operator is only a consumer');

done_testing();
