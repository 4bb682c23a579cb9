# Privileges and views that an administrator makes by hand work as they do on a table.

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
	my (undef, $out, $err) = $node->psql('postgres', "SET ROLE $role; $query");

	return $err eq '' ? $out : $err;
}

sql(q{
	CREATE ROLE app LOGIN; CREATE ROLE other; CREATE ROLE dashboard;
	SELECT outbox.grant_producer(r), outbox.grant_consumer(r) FROM unnest('{app, other}'::name[]) r});

# ---------------------------------------------------------------- INSERT with RETURNING

my $insert = q{INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('a', '1', 'e', '7') RETURNING payload};
my $refused = qr/permission denied for view events/;

foreach my $statement ($insert, "WITH i AS ($insert) TABLE i")
{
	sql('GRANT INSERT ON outbox.events TO app');
	like(as_role('app', "PREPARE p AS $statement; EXECUTE p; RESET ROLE; REVOKE INSERT ON outbox.events FROM app; SET ROLE app; EXECUTE p"),
		$refused, 'a statement that was prepared before the REVOKE is refused');
}
is(sql('SELECT count(*) FROM outbox.events'), 2, '... and only from then on');

sql('GRANT INSERT (aggregate_type, aggregate_id, event_type, payload) ON outbox.events TO app');
is(as_role('app', $insert), 7, 'a producer inserts into the columns that it was granted');
like(as_role('app', $insert =~ s/payload/payload_text/gr), $refused, '... and into no others');

# ---------------------------------------------------------------- views over ours

sql(q{
	CREATE TABLE orders (id int PRIMARY KEY);
	CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.capture('orders'), outbox.guard('orders', 'orders'), outbox.subscribe('S', 'd', 'public.handle', run_as => 'app');
	INSERT INTO outbox.parked_message (subscription, message, error_code, last_error, attempts)
	SELECT id, json_populate_record(NULL::outbox.message, '{}'), 'P0001', 'secret', 1 FROM outbox.subscription;
	CREATE VIEW overview AS
	SELECT (SELECT count(*) FROM outbox.captures) AS captures, (SELECT count(*) FROM outbox.guards) AS guards,
	       count(*) AS subscriptions, count(applied) AS with_counters
	FROM outbox.subscriptions;
	CREATE VIEW errors AS SELECT last_error FROM outbox.parked_messages;
	GRANT SELECT ON overview, errors TO dashboard;
	GRANT EXECUTE ON FUNCTION outbox.subscription_states() TO dashboard});
wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.subscription_states()') or die 'no state';
is(as_role('dashboard', 'TABLE overview'), '1|1|1|1', "a role without access reads all rows through an administrator's view");
like(as_role('dashboard', 'TABLE errors'), qr/^SQLSTATE P0001/, "... but not a handler's error");
is(as_role('other', 'CREATE TEMP VIEW mine AS TABLE outbox.subscriptions; SELECT count(*) FROM mine'), 0,
	'a consumer gains nothing by a view of its own');

sql(q{
	CREATE ROLE watcher;
	GRANT USAGE ON SCHEMA outbox TO watcher;
	GRANT SELECT (durable, applied) ON outbox.subscriptions TO watcher;
	GRANT SELECT (name) ON outbox.captures TO watcher;
	GRANT EXECUTE ON FUNCTION outbox.subscription_states() TO watcher;
	REVOKE SELECT (handler) ON outbox.subscriptions FROM other;
	REVOKE EXECUTE ON FUNCTION outbox.subscribe FROM other});
is(as_role('watcher', 'SELECT count(applied), (SELECT count(name) FROM outbox.captures) FROM outbox.subscriptions'), '1|1',
	'a role that was granted some columns by hand reads all rows');
is(as_role('other', 'SELECT count(durable), (SELECT count(*) FROM outbox.subscription_states()) FROM outbox.subscriptions'), '0|0',
	'a consumer gains nothing by losing a privilege');

done_testing();
