# Nothing that is called or read on a standby leaves anything behind that its
# promotion would act on. The catalog names the functions and relations, so new
# ones are covered by themselves.

use strict;
use warnings;

use OutboxTest;
use PostgreSQL::Test::Cluster;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $primary = new_cluster('primary', nats => $nats, allows_streaming => 1);

sub enqueue
{
	my ($node, $count) = @_;

	$node->safe_psql($db, "SELECT outbox.enqueue('order', (n % 5)::text, 'placed', '{}') FROM generate_series(1, $count) n");
	return;
}

# Each function gets two calls: with its required arguments, and with all of them.
$primary->safe_psql($db, <<'SQL');
CREATE TABLE orders (id integer PRIMARY KEY);
CREATE FUNCTION sample(type regtype) RETURNS text LANGUAGE sql RETURN format('%L::%s', CASE
    WHEN type = 'uuid'::regtype THEN '00000000-0000-7000-8000-000000000001'
    WHEN type IN ('json'::regtype, 'jsonb'::regtype) THEN '{}'
    WHEN type = 'regclass'::regtype THEN 'public.orders'
    WHEN type = 'name'::regtype THEN current_user::text
    WHEN type = 'bytea'::regtype THEN 'x'
    WHEN type::text LIKE 'reg%' THEN '1'
    ELSE (SELECT CASE typcategory WHEN 'S' THEN 'x' WHEN 'N' THEN '1' WHEN 'B' THEN 'true' WHEN 'T' THEN '0'
                     WHEN 'D' THEN '2000-01-01' WHEN 'A' THEN '{}' END FROM pg_type WHERE oid = type) END,
    CASE WHEN type::text LIKE 'any%' THEN 'text' ELSE type::text END);
CREATE VIEW statements AS
SELECT DISTINCT format('%s outbox.%I(%s)', CASE p.prokind WHEN 'p' THEN 'CALL' ELSE 'SELECT' END, p.proname,
    (SELECT string_agg(CASE WHEN p.provariadic <> 0 AND i = p.pronargs - 1 THEN 'VARIADIC ' ELSE '' END || sample(p.proargtypes[i]), ', ' ORDER BY i)
     FROM generate_series(0, given - 1) i)) AS statement
FROM pg_proc p, unnest(ARRAY[p.pronargs - p.pronargdefaults, p.pronargs]) given
WHERE p.pronamespace = 'outbox'::regnamespace AND NOT 'internal'::regtype = ANY (p.proargtypes)
UNION ALL
SELECT format('SELECT * FROM %s', c.oid::regclass) FROM pg_class c WHERE c.relnamespace = 'outbox'::regnamespace AND c.relkind IN ('r', 'v', 'S');

CREATE FUNCTION outcome(statement text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE statement;
    RETURN '00000 ' || statement;
EXCEPTION WHEN OTHERS OR query_canceled THEN
    RETURN format('%s %s: %s', SQLSTATE, statement, SQLERRM);
END $$;
SQL

enqueue($primary, 10);
ok(wait_published($primary, $db, 10), 'the primary publishes');
$primary->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($primary, 'backup', has_streaming => 1);
$standby->start;
$primary->wait_for_catchup($standby, 'replay', $primary->lsn('insert'));

my @outcomes = grep { /^\w{5} / } split(/\n/, $standby->safe_psql($db, <<'SQL'));
SET statement_timeout = '20 s';
SELECT format('SELECT outcome(%L)', statement) FROM statements ORDER BY statement \gexec
SQL
cmp_ok(scalar(grep { /^00000/ } @outcomes), '>', 100, 'most statements work on a standby');
is_deeply([ grep { /^(?:57014|XX)/ && !/ outbox\.\w+\(\): .*trigger/ } @outcomes ], [], 'none hangs or meets an internal error');
like(($standby->psql($db, q{SELECT outbox.erase('order', '1', dry_run => true)}))[2], qr/ERROR: .*standby/, 'a dry run of erase() names the standby as the cause');
is_deeply([ grep { /^(?:42883|42725).* outbox\.(\w+)\(.*function outbox\.\1\(/ } @outcomes ], [], 'each call reaches its function');
is_deeply([ grep { /^(?!00000)\w+ SELECT \* FROM/ } @outcomes ], [], 'each relation can be read');

my (undef, $flushed, $warning) = $standby->psql($db, q{SELECT outbox.flush('0 s')});
is($flushed, 'f', 'flush() on a standby does not say that all is published');
like($warning, qr/WARNING: .*standby/, 'and it says why');

# An invalid line would stop the publishing of the promoted server.
my $reasons = q{SELECT string_agg(verdict || ' ' || reason, ', ') FROM outbox.health()};
$standby->append_conf('postgresql.conf', 'outbox.retention = never');
$standby->restart;
is($standby->safe_psql($db, $reasons), 'critical invalid_setting, warning standby', 'health() of a standby shows an invalid setting');
$standby->adjust_conf('postgresql.conf', 'outbox.retention', undef);
$standby->reload;
ok(wait_for_query($standby, $db, $reasons, expected => 'warning standby'), '... until it is corrected');

# The primary goes on in another range, and is lost with events pending.
ok(wait_for_query($primary, $db, q{SELECT bool_or(action = 'removed') FROM outbox.purge(older_than => '0')}), 'the primary rotates');
$primary->safe_psql($db, 'SELECT outbox.pause()');
ok(wait_state($primary, $db, 'paused'), 'and publishes no more');
enqueue($primary, 50);
$primary->wait_for_catchup($standby, 'replay', $primary->lsn('insert'));
$primary->stop('immediate');

$standby->promote;
$standby->safe_psql($db, 'SELECT outbox.resume()');
is($standby->safe_psql($db, q{SELECT outbox.flush('60 s')}), 't', 'the promoted server flushes');
is($nats->info('OUTBOX')->{messages}, 60, 'the pending events are in the stream');
enqueue($standby, 5);
ok(wait_published($standby, $db, 55), 'new events follow');
is($nats->info('OUTBOX')->{messages}, 65, 'into the stream');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'in order');
is($standby->safe_psql($db, 'SELECT count(*) FROM outbox.delivery'), 0, 'no event had to be found by the audit');
is($standby->safe_psql($db, 'SELECT count(*) FROM outbox.purges'), 1, 'no purge that was asked of the standby has run');
check_no_crash($standby);
done_testing();
