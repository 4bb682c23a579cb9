# A role that may see only its own events, subscriptions or captures sees those, and no row of another role.
# Neither does a plan tell it what such a row contains.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
use_node($node);

# The output, or the error.
sub as_role
{
	my ($role, $query) = @_;
	my (undef, $out, $err) = $node->psql('postgres', $query, extra_params => [ '-U', $role ]);

	return $err eq '' ? $out : $err;
}

# What each node of the plan has returned and removed.
sub counts
{
	my ($role, $query) = @_;
	my $plan = as_role($role, "EXPLAIN (ANALYZE, COSTS off, TIMING off, SUMMARY off) $query");

	die $plan if $plan !~ /actual rows/;
	return join(' ', $plan =~ /(actual rows=[\d.]+ loops=\d+|never executed|Removed by [\w ]+: \d+)/g);
}

sub insert
{
	my ($text) = @_;

	return "INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload_text) VALUES ('test', '$text', 'e', '$text')";
}

sql(q{
	CREATE ROLE north LOGIN; CREATE ROLE south LOGIN; CREATE ROLE watcher LOGIN;
	SELECT outbox.grant_producer(r), outbox.grant_consumer(r) FROM unnest('{north, south}'::name[]) r;
	SELECT outbox.grant_monitor('watcher');
	GRANT CREATE ON SCHEMA public TO north, south;
	CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS ''});

# ---------------------------------------------------------------- events

as_role('south', insert('positive'));
my $id = as_role('north', insert('own') . ' RETURNING event_id');
foreach my $condition ("payload_text ^@ '%s'", "aggregate_id ^@ '%s'", "position = 1 AND payload_text ^@ '%s'")
{
	my ($right, $wrong) = map { counts('north', 'SELECT FROM outbox.events WHERE ' . sprintf($condition, $_)) } qw(pos neg);

	is($right, $wrong, "a plan does not tell whether another producer's event has $condition");
}

sql(q{SELECT count(outbox.enqueue('test', i::text, 'e', '{}')) FROM generate_series(1, 2000) i; ANALYZE});
my $look_up = "SELECT payload_text FROM outbox.events WHERE event_id = '$id'";
is(as_role('north', $look_up), 'own', 'a producer reads its event by the id');
unlike(counts('north', $look_up), qr/(?:rows=|: )\d{3}/, '... without reading the other events');

sql(q{CREATE ROLE gone LOGIN; SELECT outbox.grant_producer('gone')});
is(as_role('gone', insert('left') . '; SELECT payload_text FROM outbox.events'), 'left', 'a role reads its event');
sql(q{DROP OWNED BY gone; DROP ROLE gone; CREATE ROLE gone LOGIN; SELECT outbox.grant_producer('gone')});
is(as_role('gone', 'SELECT count(*) FROM outbox.events'), 0, '... and a new role of that name does not');

sql('REVOKE INSERT ON outbox.events FROM north');
like(as_role('north', insert('revoked') . ' RETURNING event_id'), qr/permission denied for view events/, 'RETURNING does not get around a revoked INSERT');
is(as_role('north', $look_up), 'own', '... and reading goes on');

# ---------------------------------------------------------------- subscriptions

as_role($_, "SELECT outbox.subscribe('S', '$_', 'public.handle')") foreach qw(north south);
sql(q{
	INSERT INTO outbox.parked_message (subscription, message, error_code, last_error, attempts)
	SELECT id, json_populate_record(NULL::outbox.message, json_build_object('aggregate_id', run_as)), 'P0001', run_as, 1 FROM outbox.subscription});
is(as_role('north', 'SELECT durable FROM (SELECT * FROM outbox.subscriptions) s'), 'north', 'a consumer reads its subscription');
is(as_role('watcher', 'SELECT count(*) FROM outbox.subscriptions'), 2, '... and a monitor all');
wait_for_query($node, 'postgres', 'SELECT count(*) = 2 FROM outbox.subscription_states()') or die 'no states';
is(as_role('north', 'SELECT count(*) FROM outbox.subscription_states()'), 1, 'the function behind the view shows no more');
is(as_role('north', 'SELECT last_error FROM outbox.own_parked_messages'), 'north', 'a consumer reads its parked message');
sql(q{
	CREATE ROLE heir LOGIN IN ROLE north; CREATE ROLE member LOGIN NOINHERIT IN ROLE north;
	SELECT outbox.grant_consumer('member')});
my $visible = 'SELECT (SELECT count(*) FROM outbox.subscriptions), count(*) FROM outbox.own_parked_messages';
is(as_role('heir', $visible), '1|1', 'a role that inherits from a consumer reads its rows');
is(as_role('member', $visible), '0|0', '... and a member that does not inherit reads none');
foreach my $column (qw(aggregate_id last_error))
{
	my ($right, $wrong) = map { counts('north', "SELECT FROM outbox.own_parked_messages WHERE $column ^@ '$_'") } qw(sou wes);

	is($right, $wrong, "a plan does not tell the $column of another consumer's parked message");
}

# ---------------------------------------------------------------- captures and guards

as_role($_, "CREATE TABLE $_ (id int PRIMARY KEY); SELECT outbox.capture('$_'), outbox.guard('$_', '$_')") foreach qw(north south);
foreach my $view (qw(captures guards))
{
	is(as_role('north', "SELECT aggregate_type, state FROM (SELECT * FROM outbox.$view) v"), 'north|enabled', "a table's owner reads its $view");
	is(as_role('watcher', "SELECT count(*) FROM outbox.$view"), 2, '... and a monitor all');
}
sql(q{SELECT outbox.grant_monitor('north')});
my $all = 'SELECT (SELECT count(*) FROM outbox.captures), (SELECT count(*) FROM outbox.guards), count(*) FROM outbox.subscriptions';
is(as_role('north', $all), '2|2|2', 'a role that becomes a monitor too reads all');
sql(q{SELECT outbox.grant_producer('north'), outbox.revoke_monitor('north')});
is(as_role('north', $all), '1|1|1', '... until it is none any more');

done_testing();
