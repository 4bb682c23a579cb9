# An error can quote data. A monitor learns that it happened, its SQLSTATE and its place, but finds the data nowhere:
# the catalog says what it can read. Those who may see the data get the whole error.

use strict;
use warnings;

use IO::Socket::INET;
use OutboxArchive;
use OutboxReplay;
use OutboxSql;
use OutboxTest;
use POSIX ();
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $marker = 'someone@example.com';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "max_worker_processes = 16\noutbox.retry_max_delay = 200ms\noutbox.max_payload = 4MB");
use_node($node, $db);

sub as_role { my ($role, $query) = @_; return $node->safe_psql($db, $query, extra_params => [ '-U', $role ]) }

# This stands in for a ClickHouse that refuses rows and quotes them, as it does for a violated constraint.
sub refuse_inserts
{
	my ($client) = @_;
	my $head = do { local $/ = "\r\n\r\n"; <$client> };
	read($client, my $request, ($head =~ /^Content-Length: (\d+)/m)[0]);
	my ($status, $body) = (200, $request =~ /any\(engine\)/ ? "answer\t\n" : "answer\t1\t\n");

	($status, $body) = (500, "Code: 469. DB::Exception: Constraint is violated. Column values: payload = '$marker'") if $request =~ /^INSERT/;
	print {$client} "HTTP/1.1 $status Status\r\nConnection: close\r\nContent-Length: " . length($body) . "\r\n\r\n$body";
	return close($client);
}

my $listener = IO::Socket::INET->new(LocalAddr => '127.0.0.1', Listen => 5, Timeout => 120) or die "listen: $!";
my $mock = fork() // die "fork: $!";
if ($mock == 0)
{
	while (my $client = $listener->accept) { refuse_inserts($client) }
	POSIX::_exit(0);
}
END { kill('KILL', $mock) if $mock }

sql(q{
	CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; CREATE ROLE reader LOGIN;
	CREATE ROLE watcher LOGIN IN ROLE pg_monitor; CREATE ROLE chief LOGIN;
	SELECT outbox.grant_consumer('app'), outbox.grant_consumer('other'), outbox.grant_producer('other'), outbox.grant_operator('chief'),
		outbox.grant_reader('reader'), outbox.grant_monitor('reader');
	CREATE TABLE checked (mail text CHECK (mail = ''));
	CREATE TABLE deferred (mail text UNIQUE DEFERRABLE INITIALLY DEFERRED);
	GRANT ALL ON checked, deferred TO app;
	CREATE FUNCTION violate(m outbox.message) RETURNS void LANGUAGE sql AS $$ INSERT INTO checked VALUES (m.payload ->> 'mail') $$;
	CREATE FUNCTION defer(m outbox.message) RETURNS void LANGUAGE sql AS $$ INSERT INTO deferred SELECT m.payload ->> 'mail' FROM generate_series(1, 2) $$;
	CREATE FUNCTION convert(m outbox.message) RETURNS integer LANGUAGE sql AS $$ SELECT (m.payload ->> 'mail')::integer $$});
sql(qq{SELECT outbox.enqueue('user', '43', 'created', '{"mail": "$marker"}', headers => '{"mail": "$marker"}'); SELECT outbox.flush()});
as_role('app', q{
	SELECT outbox.subscribe('OUTBOX', 'retried', 'public.violate', max_attempts => 1000000);
	SELECT outbox.subscribe('OUTBOX', 'deferred', 'public.defer', max_attempts => 1000000);
	SELECT outbox.subscribe('OUTBOX', 'parked', 'public.convert', max_attempts => 1)});
wait_for_query($node, $db, 'SELECT count(*) = 2 AND EXISTS (TABLE outbox.parked_message) FROM outbox.subscription_failure') or die 'no failures';

my $replay = start_replay($node, $db,
	q{query => 'SELECT * FROM outbox.events WHERE (payload ->> ''mail'')::integer > 0', target_stream => 'OUTBOX'});
wait_replay($node, $db, $replay, 'stopped') or die 'the replay has not stopped';

sql("ALTER SYSTEM SET outbox.archive_url = 'http://archive\@127.0.0.1:" . $listener->sockport . "/outbox_events'; SELECT pg_reload_conf()");
wait_for_query($node, $db, q{SELECT current_setting('outbox.archive_url') <> ''}) or die 'no reload';
like(purge_all($node, $db), qr/^kept.*\b469\b/, 'a refused archive is reported with its code');

sql(qq{SELECT outbox.enqueue_text('user', '44', 'large', repeat('$marker', 100000))});
wait_for_query($node, $db, 'SELECT EXISTS (TABLE outbox.dead_letters)') or die 'no dead letter';

# All columns that the role may read, and the results of all functions that it may call without arguments, except for operators' actions.
my $readable = q{
	SELECT format('SELECT %L, t FROM (SELECT %s FROM %s) t;', c.relname, string_agg(quote_ident(a.attname), ', '), c.oid::regclass)
	FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
	WHERE c.relnamespace = 'outbox'::regnamespace AND c.relkind IN ('r', 'v') AND has_column_privilege(c.oid, a.attnum, 'SELECT') GROUP BY c.oid
	UNION ALL
	SELECT format('SELECT %L, outbox.%I();', p.proname, p.proname) FROM pg_proc p
	WHERE p.pronamespace = 'outbox'::regnamespace AND p.pronargs = p.pronargdefaults AND p.prorettype <> 'trigger'::regtype
	  AND has_function_privilege(p.oid, 'EXECUTE') AND has_function_privilege('pg_monitor', p.oid, 'EXECUTE')
	  AND coalesce(obj_description(p.oid, 'pg_proc'), '') !~ '^retired'
	UNION ALL
	SELECT $$SELECT 'activity', query FROM pg_stat_activity WHERE backend_type <> 'client backend';$$};

foreach my $role (qw(watcher chief other))
{
	my $seen = as_role($role, as_role($role, $readable));

	like($seen, qr/^health\|.*^report_html\|/ms, "$role: the sweep reads health and the report") if $role ne 'other';
	is(join("\n", map { substr($_, 0, 200) } grep { /\Q$marker/ } split(/\n/, $seen)), '', "$role: finds the data nowhere");
}

my %errors = (
	'a retried message' => [ q{outbox.subscriptions WHERE durable = 'retried'}, qr/23514.*public\.violate/, qw(app reader postgres) ],
	'a deferred constraint' => [ q{outbox.subscriptions WHERE durable = 'deferred'}, qr/23505.*public\.defer/, qw(app reader postgres) ],
	'a parked message' => [ 'outbox.parked_messages', qr/22P02.*public\.convert/, qw(reader postgres) ],
	'a replay' => [ 'outbox.replays', qr/22P02/, 'postgres' ],
	'the progress of a replay' => [ 'outbox.replay_progress', qr/22P02/, 'postgres' ]);
foreach my $name (sort keys %errors)
{
	my ($source, $place, @entitled) = @{ $errors{$name} };

	like(as_role('watcher', "SELECT last_error FROM $source"), $place, "$name: a monitor gets the SQLSTATE and the place");
	like(as_role($_, "SELECT last_error FROM $source"), qr/\Q$marker/, "$name: $_ gets the whole error") foreach @entitled;
}
like(as_role('app', 'SELECT last_error FROM outbox.own_parked_messages'), qr/\Q$marker/, 'a consumer gets the whole error of its parked message');
like(as_role('watcher', 'SELECT detail FROM outbox.health()'), qr/23514.*public\.violate/, 'health() has the SQLSTATE and the place');
like(slurp_file($node->logfile), qr/Column values: payload = '\Q$marker/, 'the server log has the whole answer of ClickHouse');

done_testing();
