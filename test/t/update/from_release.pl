# A database of a release, with one of everything that users store, comes to this version
# whole: in place, by pg_dump and by pg_upgrade. Its catalog is then that of a new installation,
# its roles have what is new, and its archive can be replayed. Between the restart and the update,
# applications write to the last release's objects. With older ones, each write fails with its transaction.
#
# Runs for each release since 1.0.0.

use strict;
use warnings;

use FindBin;
use lib "$FindBin::RealBin/../../perl";
use File::Copy qw(copy);
use IPC::Run;
use OutboxCopies;
use OutboxRelease;
use OutboxReplay;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $release = release_to_update();
my $install = release_install($release);
my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 2000);
$nats->tool('create', 'IN', 'in.>');
my $dir = PostgreSQL::Test::Utils::tempdir('update');
my $conf = <<"CONF";
outbox.stream_create = off
outbox.archive_directory = '$dir/archive'
outbox.retention = -1
max_worker_processes = 24
log_statement = none
CONF
mkdir("$dir/archive") or die "could not make $dir/archive: $!";
my $node = new_cluster('main', nats => $nats, install_path => $install->{path}, create_extension => 0, extra => $conf);
use_node($node);
my @kinds = qw(producer consumer relay reader tenant monitor operator);
my ($stored_query, %stored);

sub fill
{
	my ($db) = @_;

	sql_in('postgres', "CREATE DATABASE $db");
	sql_in($db, 'CREATE EXTENSION outbox; ALTER TABLE outbox.delivery ENABLE ROW LEVEL SECURITY;' . join('', map { "SELECT outbox.grant_$_('a_$_');" } @kinds) . <<"SQL" . <<'SQL');
SELECT outbox.inbox_configure('consumer', '60 days');
CREATE TABLE effects (payload jsonb);
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS \$\$
BEGIN
	INSERT INTO public.effects VALUES (m.payload);
	IF m.subject = 'in.bad' THEN RAISE EXCEPTION 'bad'; END IF;
END \$\$;
SELECT outbox.subscribe('IN', '$db', 'public.handle', max_attempts => 1);
SQL
GRANT USAGE ON SCHEMA outbox TO by_hand;
GRANT SELECT ON outbox.events, outbox.pauses TO by_hand;
GRANT EXECUTE ON FUNCTION outbox.health() TO by_hand;
-- An update grants nothing to a role that lacks a privilege of its kind.
SELECT outbox.grant_producer('by_hand_owner');
REVOKE INSERT ON outbox.events FROM by_hand_owner;
GRANT CREATE ON SCHEMA public TO by_hand_owner;
CREATE TABLE orders (id int PRIMARY KEY, v text);
SELECT outbox.capture('orders', 'order'), outbox.guard('orders', 'order');
CREATE TABLE legacy (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), aggregatetype text, aggregateid text, type text, payload jsonb);
SELECT outbox.adopt('legacy', 'debezium', backlog => 'false');
CREATE TABLE notes (); CREATE TABLE renamed (); CREATE TABLE plain (a int) PARTITION BY LIST (a);
CREATE VIEW my_events AS SELECT * FROM outbox.events;
SELECT outbox.inbox_accept('consumer', md5(i::text)::uuid) FROM generate_series(1, 50) i;
SELECT outbox.inbox_accept_version('consumer', gen_random_uuid(), 'a', '1', 1);
SELECT count(outbox.enqueue_text('early', (i % 10)::text, 'e', i::text)) FROM generate_series(1, 100) i;
INSERT INTO orders SELECT i, 'v' FROM generate_series(1, 20) i;
SQL
	wait_published($node, $db) or die "$db publishes nothing";
	sql_in($db, <<'SQL');
SELECT outbox.pause(aggregate_type => 'held', reason => 'for the update');
-- A relay of the release knows of a pause only from its next round on.
SELECT outbox.flush('60 s');
SELECT count(outbox.enqueue_text('held', 'carried over', 'e', i::text)) FROM generate_series(1, 5) i;
SQL
	# The release keeps a range that its relay is just reading.
	ok(wait_for_query($node, $db, q{SELECT action FROM outbox.purge(older_than => '0') WHERE action = 'removed'}, expected => 'removed'), "$db: the release archives and removes a range");
	sql_in($db, <<'SQL');
SELECT count(outbox.enqueue_text('held', (i % 5)::text, 'e', i::text)) FROM generate_series(1, 1000) i;
SELECT count(outbox.enqueue('published', (i % 10)::text, 'e', to_jsonb(i), event_id => CASE WHEN i < 5 THEN gen_random_uuid() END)) FROM generate_series(1, 50) i;
SELECT outbox.enqueue_text('dead', '1', 'e', repeat('x', 3000));
INSERT INTO legacy (aggregatetype, aggregateid, type, payload) VALUES ('old', '1', 'made', '{}');
SELECT outbox.discard('wrong', event_id => (SELECT event_id FROM outbox.events WHERE aggregate_type = 'held' ORDER BY position DESC LIMIT 1));
SQL
	ok( wait_for_query($node, $db, q{SELECT string_agg(publish_state || ' ' || n, ', ' ORDER BY publish_state) = 'failed 2, pending 1004, published 51'
			FROM (SELECT publish_state, count(*) AS n FROM outbox.events GROUP BY 1) e}), "$db: events are in every state");
	ok(wait_for_query($node, $db, q{SELECT (SELECT count(*) FROM outbox.parked_messages) = 1 AND (SELECT count(*) FROM effects) = 1}), "$db: a message is parked");
	return;
}

# A query for what users have stored, by the columns that the release has.
# policies_of_release.pl shows what becomes of a subscription's policy, whose change raises its revision.
# In a restore, CREATE EXTENSION adds a row of its own to outbox.lineage.
sub stored_query
{
	my ($db) = @_;
	my $now = sql_in($db, 'SELECT now()');

	return sql_in($db, <<'SQL') =~ s/outbox\.lineage\K/ WHERE named_at < '$now'/r;
SELECT string_agg(format('SELECT %L, count(*), md5(string_agg(t::text, '','' ORDER BY t::text)) FROM (SELECT %s FROM outbox.%I) t', c.relname,
	(SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0
		AND (c.relname, attname) NOT IN (('subscription', 'poison_policy'), ('subscription', 'revision'), ('parked_message', 'holds'),
			('captures', 'on_drift'))), c.relname), ' UNION ALL ') || ' ORDER BY 1'
FROM pg_class c JOIN pg_extension e ON c.oid = ANY (e.extconfig) OR c.oid = ANY ('{outbox.events, outbox.captures, outbox.guards}'::regclass[])
WHERE e.extname = 'outbox' AND c.relkind <> 'S' AND c.relname !~ '^(identity|id_key|watermark|ring|ledger_.|subscription_position|stream_mark|(capture|guard)_settings)$'
SQL
}

# One line for each object of the extension, with all that the catalog says of it. Grants to the test's roles are left out.
sub catalog
{
	my ($server, $db) = @_;

	return [ split(/\n/, $server->safe_psql($db, <<'SQL')) ];
SET search_path = pg_catalog;
CREATE FUNCTION pg_temp.own(acl aclitem[]) RETURNS text LANGUAGE sql
	AS $$ SELECT string_agg(a::text, ',' ORDER BY a::text) FROM unnest(acl) a WHERE a::text !~ '^(a_|by_hand)' $$;
WITH relations AS (SELECT * FROM pg_class WHERE relnamespace = 'outbox'::regnamespace)
SELECT regexp_replace(line, '\s+', ' ', 'g') FROM (
	SELECT concat_ws(' ', 'member', pg_describe_object(classid, objid, 0), (SELECT description FROM pg_description WHERE (classoid, objoid, objsubid) = (classid, objid, 0)))
	FROM pg_depend WHERE deptype = 'e' AND refobjid = (SELECT oid FROM pg_extension WHERE extname = 'outbox')
	UNION ALL SELECT concat_ws(' ', pg_get_functiondef(oid), proowner::regrole, pg_temp.own(proacl)) FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace
	UNION ALL SELECT concat_ws(' ', 'relation', relname, relkind, relpersistence, reloptions, relrowsecurity, relreplident,
		pg_temp.own(coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))),
		pg_get_viewdef(oid), pg_get_indexdef(oid)) FROM relations
	UNION ALL SELECT concat_ws(' ', 'column', relname, attnum, attname, format_type(atttypid, atttypmod), attnotnull, attstorage, attcompression, attidentity,
		pg_get_expr(adbin, adrelid), col_description(attrelid, attnum), pg_temp.own(attacl))
	FROM relations r JOIN pg_attribute ON attrelid = r.oid AND attnum > 0 LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
	UNION ALL SELECT concat_ws(' ', 'constraint', conname, pg_get_constraintdef(oid)) FROM pg_constraint WHERE connamespace = 'outbox'::regnamespace
	UNION ALL SELECT concat_ws(' ', pg_get_triggerdef(oid), tgenabled) FROM pg_trigger WHERE NOT tgisinternal AND tgrelid IN (SELECT oid FROM relations)
	UNION ALL SELECT concat_ws(' ', 'policy', tablename, policyname, roles, cmd, qual, with_check) FROM pg_policies WHERE schemaname = 'outbox'
	UNION ALL SELECT concat_ws(' ', 'sequence', sequencename, increment_by, cache_size, min_value, max_value, cycle) FROM pg_sequences WHERE schemaname = 'outbox'
	UNION ALL SELECT concat_ws(' ', 'event trigger', evtname, evtevent, evtfoid::regproc, evtenabled, evttags) FROM pg_event_trigger
	UNION ALL SELECT concat_ws(' ', 'dumped', c::regclass, condition) FROM pg_extension, unnest(extconfig, extcondition) u (c, condition) WHERE extname = 'outbox'
	UNION ALL SELECT concat_ws(' ', 'initial', pg_describe_object(classoid, objoid, objsubid), ARRAY(SELECT a::text FROM unnest(initprivs) a ORDER BY 1))
	FROM pg_init_privs WHERE privtype = 'e' AND pg_describe_object(classoid, objoid, objsubid) ~ 'outbox'
	UNION ALL SELECT 'privilege ' || p::text FROM outbox.privileges p) lines (line);
SQL
}

sub differences
{
	my ($is, $should) = @_;
	my %count;

	$count{$_}++ foreach @$is;
	$count{$_}-- foreach @$should;
	return [ map { ($count{$_} > 0 ? 'too much: ' : 'missing: ') . $_ } grep { $count{$_} != 0 } sort keys %count ];
}

sub check_roles
{
	my ($server, $db, $name) = @_;

	is($server->safe_psql($db, q{SELECT count(*) FROM outbox.grants WHERE role = 'a_' || kind AND missing IS NULL}), scalar(@kinds), "$name: each role has all of its kind");
	is($server->safe_psql($db, q{SELECT has_function_privilege('by_hand', 'outbox.status()', 'EXECUTE'), has_table_privilege('by_hand', 'outbox.pauses', 'SELECT')}),
		'f|t', "$name: a role with single grants has kept them, and got no others");
	is($server->safe_psql($db, 'SET ROLE by_hand; SELECT count(e) > 1000, EXISTS (SELECT FROM outbox.health()) FROM outbox.events e'), 't|t', "$name: ... and they still suffice");
	is($server->safe_psql($db, <<'SQL'), "t\n7\n1", "$name: a producer has the overloads, and sees only what it inserts");
BEGIN;
SET ROLE a_producer;
SELECT outbox.enqueue('new', 7, 'e', '{}'::json) IS NOT NULL;
INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('new', 7, 'e', '{}') RETURNING aggregate_id;
SELECT count(*) FROM outbox.events WHERE aggregate_type <> 'view';
ROLLBACK;
SQL
	# Since 1.3.0, adopt() needs these two.
	$server->safe_psql($db, 'GRANT EXECUTE ON FUNCTION outbox.lock_table, outbox.lock_table_tree TO by_hand_owner')
	  if !is_since($release, '1.3.0');
	unlike(($server->psql($db, <<'SQL'))[2], qr/ERROR/, "$name: single grants suffice to capture and adopt");
BEGIN;
SET ROLE by_hand_owner;
CREATE TABLE own (id serial PRIMARY KEY);
SELECT outbox.capture('own');
SELECT outbox.adopt('own', aggregate_type => 'id', aggregate_id => 'id', event_type => 'id', payload => 'id::text');
INSERT INTO own DEFAULT VALUES;
ROLLBACK;
SQL
	return;
}

# Each of these makes an event, fills the inbox, or is followed by an event trigger.
my %writes = (
	'enqueue()' => q{SET ROLE a_producer;
		SELECT count(outbox.enqueue_text('between', (i % 2)::text, 'e', i::text)) FROM generate_series(1, 600) i},
	'an INSERT into outbox.events' => q{SET ROLE a_producer;
		INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('view', '1', 'e', '{}')},
	'a captured INSERT' => q{INSERT INTO orders VALUES (50, 'between')},
	'a captured UPDATE' => q{UPDATE orders SET v = 'between' WHERE id = 1},
	'a captured DELETE' => 'DELETE FROM orders WHERE id = 2',
	'an adopted INSERT' =>
	  q{INSERT INTO legacy (aggregatetype, aggregateid, type, payload) VALUES ('old', '50', 'made', '{}')},
	'the inbox' => q{SET ROLE a_consumer; SELECT outbox.inbox_accept('consumer', gen_random_uuid())},
	"a column's new name" => 'ALTER TABLE plain RENAME a TO b',
	$release eq newest_release() ? ("a table's new name" => 'ALTER TABLE renamed RENAME TO was_renamed') : (),
	'a new partition' => 'CREATE TABLE plain_rest PARTITION OF plain DEFAULT',
	'a new owner' => 'ALTER TABLE plain OWNER TO by_hand_owner',
	'a new trigger' =>
	  'CREATE TRIGGER quiet BEFORE UPDATE ON plain FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()');

# The event trigger of 1.0.0 does not fire for it.
delete $writes{'a new trigger'} if $release eq '1.0.0';

sub check_writes
{
	my ($db) = @_;
	my $counts = 'SELECT (SELECT count(*) FROM notes), (SELECT count(*) FROM outbox.log)';
	my $events = sql_in($db, 'SELECT count(*) FROM outbox.log');
	my $works = $release eq newest_release();

	foreach my $name (sort keys %writes)
	{
		my (undef, undef, $error) = $node->psql($db, "BEGIN; INSERT INTO notes DEFAULT VALUES; $writes{$name}; COMMIT",
			extra_params => [ '-v', 'VERBOSITY=verbose' ]);

		like($error, $works ? qr/\A\z/ : qr/ERROR:  55000: .*^HINT: [^\n]*run ALTER EXTENSION outbox UPDATE/ms,
			"in between: $name " . ($works ? 'works' : 'fails, and names the cure'));
	}
	is(sql_in($db, $counts), $works ? keys(%writes) . '|' . ($events + 605) : "0|$events",
		'in between: each of those transactions has committed with its events, or not at all');
	return if $works;

	my (undef, $out, $error) = $node->psql($db, <<"SQL");
BEGIN; ALTER EXTENSION outbox UPDATE; $writes{'a captured INSERT'}; SELECT 'written'; ROLLBACK;
$writes{'a captured INSERT'};
SQL
	like("$out\n$error", qr/\Awritten\n.*different versions/s, 'in between: an update that is rolled back lets no write pass');
	return;
}

# Between the restart and the update, nothing is published, and all that only reads goes on.
sub check_in_between
{
	my ($db) = @_;

	ok(wait_state($node, $db, 'version mismatch', timeout => 60), 'in between: relays wait');
	is(sql_in($db, $stored_query), $stored{$db}, 'in between: all is there');
	check_writes($db);
	is(($node->psql($db, 'VACUUM ANALYZE; REINDEX TABLE outbox.log_0'))[0], 0, 'in between: VACUUM and REINDEX work');
	run_quietly($node, 'in between: pg_dump works', 'pg_dump', '-Fc', '-f', "$dir/between", $db);
	is(sql_in($db, q{SET enable_seqscan = off; SELECT count(*), min(publish_state) FROM outbox.history('held', '1')}),
		'200|pending', 'in between: events are found by their aggregate');
	is(sql_in($db, q{SELECT count(*) FROM outbox.events WHERE aggregate_type = 'between' AND publish_state <> 'pending'}),
		0, 'in between: new events wait');
	like(sql_in($db, 'SET ROLE a_monitor; SELECT reason FROM outbox.health()'), qr/^wrong_version$/m, 'in between: health() says why');
	is(sql_in($db, q{SELECT detail FROM outbox.health() WHERE reason = 'check_failed'}), '', '... and all its checks run');
	return;
}

# What was pending is published once, and everything else works.
sub check_works
{
	my ($server, $db, $name) = @_;

	$server->safe_psql($db, <<'SQL');
INSERT INTO orders VALUES (100, 'new');
INSERT INTO legacy (aggregatetype, aggregateid, type, payload) VALUES ('old', '100', 'made', '{}');
SET ROLE a_operator;
SELECT outbox.resume(aggregate_type => 'held');
SQL
	ok(wait_published($server, $db), "$name: what was pending is published");
	is($server->safe_psql($db, q{SELECT count(*), count(*) FILTER (WHERE aggregate_id = '100') FROM my_events WHERE publish_state = 'published' AND (aggregate_type = 'held' OR aggregate_id = '100')}),
		'1006|2', "$name: with what capture and adoption make now");
	is_stored_once($nats, "$name: once", ids_of($server, $db, q{publish_state = 'published' AND aggregate_type IN ('held', 'between', 'published')}));
	is($server->safe_psql($db, q{SELECT count(*) FROM outbox.history('held', '1')}), 200, "$name: the index on aggregates has all events");
	is($server->safe_psql($db, q{SELECT count(*) FROM pg_stats WHERE schemaname = 'outbox' AND attname = 'payload'}), 0, "$name: the statistics have no payloads");
	is($server->safe_psql($db, q{SELECT outbox.inbox_accept('consumer', md5('1')::uuid)}), 'f', "$name: the inbox remembers");
	is($server->safe_psql($db, q{SELECT count(*) FROM outbox.lint() WHERE problem ~ 'adopted by version'}), $release eq '1.0.0' && $name =~ /dump|restore/ ? 1 : 0,
		"$name: only an update gives an adoption the fixed settings");
	check_roles($server, $db, $name);
	return;
}

##########################################################################
# The release.

sql_in('postgres', join('', map { "CREATE ROLE $_;" } qw(by_hand by_hand_owner has_all), map { "a_$_" } @kinds));
$nats->tool('publish', 'in.good', '{"n": 1}');
$nats->tool('publish', 'in.bad', '{"n": 2}');
fill($_) foreach qw(in_place dumped upgraded);
sql_in('in_place', 'SET client_min_messages = error; CREATE PUBLICATION everything FOR ALL TABLES');
my $steps = slurp_file("$ENV{OUTBOX_CHECKOUT}/CHANGELOG.md");
my ($for_publication) = $steps =~ /`(ALTER TABLE [^`]* REPLICA IDENTITY FULL)`/ or die 'the manual has no step for a publication';
my ($for_indexes) = $steps =~ /^((?:SELECT format\('CREATE [A-Z ]*INDEX CONCURRENTLY.*\n)+)/m or die 'the manual has no recipe';
sql_in('in_place', "$for_indexes$for_publication") if $release eq '1.0.0';
# The dump then names every function.
sql_in('dumped', 'GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA outbox TO has_all');
is(sql_in('dumped', 'SELECT outbox.library_version()'), $release, 'this is the release');
$stored_query = stored_query('dumped');
%stored = map { $_ => sql_in($_, $stored_query) } qw(in_place dumped upgraded);
# Releases before 2.0.0 also list what is only for the owner.
my $privileges = 'SELECT DISTINCT kind, privilege, object, columns FROM outbox.privileges WHERE kind <> \'owner\'';
my $released_privileges = sql_in('dumped', "$privileges ORDER BY 1, 2, 3");
my @public = slurp_file("$ENV{OUTBOX_RELEASES}/$release/docs/reference.md") =~ /(?:^### outbox\.|<a id="outbox)(\w+)/mg;
my @unlisted = map { split } slurp_file("$ENV{OUTBOX_CHECKOUT}/sql/public.list") =~ /^\+ (.*)/mg;
my $signatures = "SELECT format('%s(%s) %s', proname, pg_get_function_arguments(oid), pg_get_function_result(oid))
	FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace AND proname = ANY (string_to_array('@public @unlisted', ' '))
		AND obj_description(oid) !~ '^retired'";
my @released_signatures = split(/\n/, sql_in('dumped', $signatures));
run_quietly($node, 'pg_dump of the release', 'pg_dump', '-Fc', '-f', "$dir/dump", 'dumped');
sql_in('postgres', 'DROP DATABASE dumped');

##########################################################################
# The wrong order: the server has still loaded the old library.

install_current($install);
like(($node->psql('in_place', 'ALTER EXTENSION outbox UPDATE'))[2], qr/ERROR: .*earlier library.*HINT:  Restart the server/s,
	'before the restart, the update is refused');
is(sql_in('in_place', q{SELECT extversion FROM pg_extension WHERE extname = 'outbox'}), $release, '... and changes nothing');
ok(wait_relay($node, 'in_place', timeout => 60), '... so the relay goes on');
$node->stop;

##########################################################################
# pg_upgrade with the new library. The old cluster then goes on without that database.

my $upgraded = OutboxCluster->new('upgraded', install_path => $install->{path});
$upgraded->init;
$upgraded->append_conf('postgresql.conf', "shared_preload_libraries = 'outbox'\noutbox.nats_url = '" . $nats->url . "'\n$conf");
my $out = '';
my $bin = "$install->{path}/bin";
{
	local $ENV{PGHOST} = $upgraded->host;
	ok( IPC::Run::run(
			[ "$bin/pg_upgrade", '--no-sync', '-b', $bin, '-B', $bin, '-d', $node->data_dir, '-D', $upgraded->data_dir, '-p', $node->port, '-P', $upgraded->port, '-s', $upgraded->host ],
			'<', \'', '>', \$out, '2>&1'),
		'pg_upgrade of a cluster of the release') or diag($out, map { slurp_file($_) } glob($upgraded->data_dir . '/pg_upgrade_output.d/*/log/*'));
}
$node->start;
sql_in('postgres', 'DROP DATABASE upgraded');
$upgraded->start;
$upgraded->safe_psql('upgraded', 'ALTER EXTENSION outbox UPDATE');
is($upgraded->safe_psql('upgraded', $stored_query), $stored{upgraded}, 'pg_upgrade: all is there');
$upgraded->safe_psql('upgraded', 'SELECT outbox.arm()');
check_works($upgraded, 'upgraded', 'pg_upgrade');
check_no_crash($upgraded);
$upgraded->stop;

##########################################################################
# In place, under a publication of all tables, and with the preparations that the manual names.

check_in_between('in_place');
my $btrees = q{SELECT count(*), array_agg(indexrelid ORDER BY 1) FROM (SELECT indexrelid FROM pg_index WHERE pg_get_indexdef(indexrelid) ~ 'btree \((agg_key|event_id\)$)' ORDER BY 1) i};
my $built = sql_in('in_place', $btrees);
like($built, qr/^16\|/, 'in place: the btrees are there before the update');
$stored{in_place} = sql_in('in_place', $stored_query =~ s/outbox\.events/outbox.events WHERE aggregate_type IN ('held', 'dead', 'published')/r);
sql_in('in_place', 'ALTER EXTENSION outbox UPDATE');
is(sql_in('in_place', $btrees), $built, '... and the update takes them');
is(sql_in('in_place', $stored_query =~ s/outbox\.events/outbox.events WHERE aggregate_type IN ('held', 'dead', 'published')/r), $stored{in_place}, '... and keeps all');
check_works($node, 'in_place', 'in place');

##########################################################################
# By a dump.

sql_in('postgres', 'CREATE DATABASE dumped');
run_quietly($node, 'pg_restore into this version', 'pg_restore', '-d', 'dumped', "$dir/dump");
is(sql_in('dumped', $stored_query), $stored{dumped}, 'dump: all is there');
sql_in('dumped', 'SELECT outbox.arm()');
check_works($node, 'dumped', 'dump');

##########################################################################
# What holds for all of them.

$nats->tool('publish', 'in.good', '{"n": 3}');
foreach my $db (qw(in_place dumped))
{
	ok(wait_for_query($node, $db, 'SELECT array_agg(payload->>\'n\' ORDER BY payload) = \'{1,3}\' FROM effects'), "$db: the subscription goes on where it was");
	mkdir("$dir/$db.files") or die "could not make $dir/$db.files: $!";
	copy($_, "$dir/$db.files") or die "could not copy $_: $!" foreach glob("$dir/archive/outbox-$db-*");
	my $replay = start_replay($node, $db, "archive => '$dir/$db.files', target_stream => 'OUTBOX'");
	ok(wait_replay($node, $db, $replay, 'done', timeout => 30), "$db: the release's archive is replayed");
	is(scalar(grep { ($_->{headers}{'x-replay-batch-id'} // '') eq $replay } $nats->dump('OUTBOX')), 120, "$db: ... whole");
}

sql_in('postgres', 'CREATE DATABASE fresh');
sql_in('fresh', 'CREATE EXTENSION outbox; ALTER TABLE outbox.delivery ENABLE ROW LEVEL SECURITY');
my $fresh = catalog($node, 'fresh');
cmp_ok(scalar(@$fresh), '>', 1000, 'the catalog of a new installation');
is(join("\n", @{ differences(catalog($node, 'in_place'), $fresh) }), '', 'the updated catalog is the same');
is(sql_in('fresh', "$privileges AND string_to_array(since, '.')::int[] <= string_to_array('$release', '.')::int[] ORDER BY 1, 2, 3"), $released_privileges, 'privileges that the release did not have say since when they are there');
my %kept = map { $_ => 1 } split(/\n/, sql_in('fresh', $signatures)),
	slurp_file("$ENV{OUTBOX_CHECKOUT}/docs/reference.md") =~ /(?:^### outbox\.|<a id="outbox)(\w+)/mg;
@released_signatures or die "the reference of $release names no function";
# The changelog has these safer defaults.
s/on_drift text DEFAULT \K'warning'/'error'/ foreach @released_signatures;
s/^discard_parked.* DEFAULT \KNULL::bigint/'-1'::integer/ foreach @released_signatures;
is(join("\n", grep { !$kept{$_} } @public, @released_signatures),
	'', 'what was public still is, with the same arguments and results');

run_quietly($node, 'pg_dump of an updated database', 'pg_dump', '-Fc', '--no-publications', '-f', "$dir/again", 'in_place');
sql_in('postgres', 'CREATE DATABASE again');
run_quietly($node, '... and its restore', 'pg_restore', '-d', 'again', "$dir/again");
check_roles($node, 'again', 'dump after the update');

check_no_crash($node);
done_testing();
