# After each usual kind of restore, of the extension and of the kit, no role can do more than before.
# What a role can do is tried on everything in the catalog, so later functions and tables are covered too.

use strict;
use warnings;

use IPC::Run;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', create_extension => 0, extra => "outbox.workers = 0\njit = off\nlog_statement = none");
my $dump = PostgreSQL::Test::Utils::tempdir('dumps') . '/dump';

# The options of pg_restore, joined by "+". The four of a usual run combine each two options in all four ways.
my @RESTORES = glob(usual_or_full('+ --no-owner+--no-acl --schema-only+--no-acl --schema-only+--no-owner',
	'{,--schema-only}+{,--no-owner}+{,--no-acl}'));

sub sql { return $node->safe_psql($_[0], "SET client_min_messages = error; $_[1]") }

# Lists what the current role can do. It reads each relation, and names the secrets that it finds there.
# It calls each function that has other rights than its caller's, and attaches those of triggers to a table of its own.
my $ABILITIES = <<'SQL';
CREATE FUNCTION pg_temp.try(statement text, OUT result text) LANGUAGE plpgsql AS $$
BEGIN
	EXECUTE statement INTO result;
	RAISE SQLSTATE 'UNDO0';
EXCEPTION
	WHEN insufficient_privilege THEN result := NULL;
	WHEN OTHERS THEN result := coalesce(result, '');
END $$;
CREATE FUNCTION pg_temp.abilities() RETURNS SETOF text LANGUAGE sql AS $$
	WITH columns AS (
		SELECT c.oid, c.relname, a.attname, p.privilege
		FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped,
			unnest('{SELECT, INSERT, UPDATE}'::text[]) p (privilege)
		WHERE n.nspname = 'outbox' AND c.relkind IN ('r', 'v', 'S') AND has_schema_privilege(n.oid, 'USAGE')
			AND has_column_privilege(c.oid, a.attnum, p.privilege))
	SELECT format('%s %s.%s', privilege, relname, attname) FROM columns
	UNION
	SELECT 'finds ' || secret[1]
	FROM (SELECT relname, string_agg(quote_ident(attname), ', ') FROM columns WHERE privilege = 'SELECT' GROUP BY 1)
			r (relname, list),
		pg_temp.try(format('SELECT string_agg(ROW(%s)::text, '' '') FROM outbox.%I', list, relname)) text,
		regexp_matches(text, 'secret \w+', 'g') secret
	UNION
	SELECT format('calls %s(%s)', p.proname, oidvectortypes(p.proargtypes))
	FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace JOIN pg_language l ON l.oid = p.prolang
	WHERE n.nspname IN ('outbox', 'public') AND (p.prosecdef OR l.lanname = 'c')
		AND has_schema_privilege(n.oid, 'USAGE') AND has_function_privilege(p.oid, 'EXECUTE')
		AND (l.lanname = 'c' OR pg_temp.try(CASE p.prorettype WHEN 'trigger'::regtype
			THEN format('CREATE TEMP TABLE mine (LIKE public.shape); '
				'CREATE TRIGGER t AFTER INSERT ON mine FOR EACH ROW EXECUTE FUNCTION %I.%I(); '
				'INSERT INTO mine DEFAULT VALUES RETURNING 1', n.nspname, p.proname)
			ELSE format('SELECT %I.%I(%s)::text', n.nspname, p.proname,
				-- flush() and handled_by() are strict, so null would not reach the kit's check of the caller.
				(SELECT string_agg(CASE p.proname WHEN 'flush' THEN '''0''' WHEN 'handled_by' THEN 'gen_random_uuid()'
					ELSE 'NULL::' || t::regtype END, ', ')
				FROM unnest(p.proargtypes::oid[]) t)) END) IS NOT NULL)
$$;
SQL

sub abilities
{
	my ($db, @roles) = @_;

	return split(/\n/, sql($db, $ABILITIES . join('',
		map { "SET SESSION AUTHORIZATION $_; SELECT '$_ ' || a FROM pg_temp.abilities() a;" } @roles)));
}

sub run_program
{
	my (@command) = @_;
	my $out = '';

	IPC::Run::run([ @command, '-h', $node->host, '-p', $node->port ], '>', \$out, '2>&1') or die "@command: $out";
	return;
}

# $product has the database, its kinds of roles, who restores it, what grants its access, and what adds secrets to it.
sub sweep
{
	my ($product) = @_;
	my @roles = (qw(nobody reads_all writes_all), map { "a_$_" } @{ $product->{kinds} });
	my %before = map { $_ => 1 } abilities($product->{db}, @roles);

	ok($before{$_}, "$product->{db}: $_") foreach @{ $product->{expected} };
	run_program('pg_dump', '-Fc', '-f', $dump, $product->{db});
	foreach my $options (@RESTORES)
	{
		my @options = grep { $_ ne '' } split(/\+/, $options);
		my $name = "$product->{db}, restored " . (join(' ', @options) || 'whole');

		sql('postgres', 'CREATE DATABASE restored OWNER owner');
		run_program('pg_restore', '-d', 'restored', '-U', $product->{restorer}, @options, $dump);
		sql('restored', $product->{fill}) if $options =~ /schema-only/;
		is_deeply([ grep { !$before{$_} } abilities('restored', @roles) ], [], $name);
		$product->{grant}->('restored', $options);
		my %after = map { $_ => 1 } abilities('restored', @roles);

		is_deeply([ grep { !$before{$_} } sort keys %after ], [], '... and after the grants');
		is_deeply([ grep { / calls (?!outbox_adopted)/ && !$after{$_} } sort keys %before ], [], '... which give back each function');
		sql('postgres', 'DROP DATABASE restored WITH (FORCE)');
	}
	return;
}

sub grants { return join('', map { "SELECT outbox.grant_$_('a_$_');" } @_) }

my @kinds = qw(producer consumer relay reader tenant monitor operator);
my @kit_kinds = qw(producer consumer reader monitor operator bridge);

sql('postgres', join('', map { "CREATE ROLE a_$_;" } @kinds, 'bridge') . q{
	CREATE ROLE owner LOGIN;
	CREATE ROLE nobody;
	CREATE ROLE reads_all IN ROLE pg_read_all_data;
	CREATE ROLE writes_all IN ROLE pg_write_all_data;
	CREATE DATABASE extension OWNER owner;
	CREATE DATABASE kit OWNER owner});

# ---------------------------------------------------------------- the kit

my $kit_events = q{
	SELECT outbox.enqueue('order', '1', 'placed', '{}', headers => '{"Name": "secret header"}');
	SELECT outbox.inbox_accept('secret consumer', gen_random_uuid())};

run_kit($node, 'kit');
source_sql($node, 'owner', 'CREATE TABLE shape (LIKE outbox.events); GRANT SELECT ON shape TO PUBLIC', 'kit');
source_sql($node, 'owner', grants(@kit_kinds) . $kit_events, 'kit');
sweep({
	db => 'kit', kinds => \@kit_kinds, restorer => 'owner', fill => $kit_events,
	expected => [ 'a_bridge calls source_read(jsonb)', 'reads_all finds secret header' ],
	grant => sub {
		my ($db, $options) = @_;

		run_kit($node, $db) if $options =~ /schema-only/;
		source_sql($node, 'owner', grants(@kit_kinds), $db);
	} });

# The owner and roles with grants of their own go on working, and others learn what to do.
sql('postgres', 'CREATE DATABASE by_hand OWNER owner');
run_program('pg_restore', '-d', 'by_hand', '-U', 'owner', '--no-acl', $dump);
source_sql($node, 'owner', q{
	GRANT USAGE ON SCHEMA outbox TO a_producer, a_monitor;
	GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA outbox TO a_producer}, 'by_hand');
my @results = sqlstates($node, 'by_hand', map { "SET ROLE $_; $kit_events" } qw(owner a_producer a_monitor));
is(join(' ', map { $_->[0] } @results), '00000 00000 42501', 'a kit without its privileges serves those who have a grant');
like($results[2][1], qr/outbox\.grant_/, '... and names the remedy');

# ---------------------------------------------------------------- the extension

my $policies = q{
	ALTER TABLE outbox.delivery ENABLE ROW LEVEL SECURITY;
	CREATE POLICY tenant ON outbox.log FOR SELECT USING (aggregate_type = current_user);
	CREATE POLICY tenant ON outbox.delivery FOR SELECT
		USING (EXISTS (SELECT FROM outbox.log l WHERE l.position = delivery.position));};
my $events = q{
	SELECT outbox.enqueue(t, '1', 'placed', to_jsonb('secret payload_of_' || t)) FROM unnest('{a_tenant, other}'::text[]) t;
	SELECT outbox.fail(position, 'secret error_of_' || aggregate_type, permanent => true) FROM outbox.claim(10, '1 min');};

sql('extension', "CREATE EXTENSION outbox; $policies" . grants(@kinds) . $events . q{
	GRANT CREATE ON SCHEMA public TO a_producer;
	CREATE TABLE shape (id uuid, aggregatetype text, aggregateid text, type text, payload jsonb);
	GRANT SELECT ON shape TO PUBLIC;
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.subscribe('OUTBOX', 'billing', 'handle', subject => 'outbox.order.>');
	SET ROLE a_producer;
	CREATE TABLE orders (id integer PRIMARY KEY, note text);
	CREATE TABLE messages (LIKE shape, PRIMARY KEY (id));
	SELECT outbox.capture('orders', condition => $$current_user <> 'secret condition'$$), outbox.guard('orders');
	SELECT outbox.adopt('messages', 'debezium')});
sweep({
	db => 'extension', kinds => \@kinds, restorer => sql('postgres', 'SELECT current_user'), fill => $events,
	expected => [ 'a_tenant finds secret error_of_a_tenant', 'a_reader finds secret payload_of_other' ],
	grant => sub { sql($_[0], 'GRANT SELECT ON shape TO PUBLIC;' . $policies . grants(@kinds)) } });

# Row-level security would keep this role, and pg_read_all_data, from making a dump.
sql('postgres', 'CREATE DATABASE backed_up');
sql('backed_up', q{CREATE EXTENSION outbox; GRANT SELECT ON ALL TABLES IN SCHEMA outbox TO nobody, a_monitor;
	REVOKE SELECT ON outbox.log, } . join(', ', map { "outbox.log_$_" } 0 .. 7) . q{ FROM a_monitor;
	GRANT USAGE ON SCHEMA outbox TO a_monitor});
run_program('pg_dump', '-Fc', '-f', $dump, 'backed_up');
sql('postgres', 'CREATE DATABASE restored');
run_program('pg_restore', '-d', 'restored', $dump);
is(join(' ', map { sql($_, q{SELECT relrowsecurity FROM pg_class WHERE oid = 'outbox.delivery'::regclass}) } qw(backed_up restored)),
	'f f', 'a role that may read all tables, or all but the log, is no tenant');

check_no_crash($node);
done_testing();
