# The kit and the extension have the same functions, and give the same result for each of one list of calls.
use strict;
use warnings;

use OutboxDocs;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', initdb => [ '--encoding=UTF8', '--locale=C' ]);
add_source($node);
$node->safe_psql('postgres', q{SELECT outbox.grant_producer('app'), outbox.grant_consumer('app')});

# A column's collation reaches the functions that get its value. This one ignores case and punctuation.
my $loose = q{(provider = icu, locale = 'und-u-ks-level2-ka-shifted', deterministic = false)};
if (!check_pg_config('#define USE_ICU 1'))
{
	Test::More->builder->skip('a collation that ignores case needs a PostgreSQL with ICU');
	$loose = 'FROM "POSIX"';
}
$node->safe_psql(
	$_, qq{CREATE COLLATION loose $loose;
	CREATE TABLE loose AS SELECT 'A' COLLATE loose AS id; GRANT SELECT ON loose TO app}) foreach qw(postgres shop);

my $signatures = q{SELECT proname, pg_get_function_arguments(oid), pg_get_function_result(oid), provolatile, proparallel, proisstrict
	FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace
	AND proname ~ '^(enqueue(_text|_bytes|_many)?$|health$|inbox_(accept|set|forget|configure)|(grant|revoke)_(producer|consumer|monitor))' ORDER BY 1, 2};
is($node->safe_psql('shop', $signatures), $node->safe_psql('postgres', $signatures), 'the signatures are the same');

my $trace = '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01';
my $id = q{'00000000-0000-0000-0000-000000000001'};

sub with { return map { "enqueue('a', '1', 'e', '{}', $_)" } @_ }
sub header { my $key = shift; return with(map { "jsonb_build_object('$key', $_)" } @_) }
sub quoted { return map { "'$_'" } @_ }

my @calls = (
	(map { ("enqueue($_, '1', 'e', '{}')", "enqueue('a', ${_}::text, 'e', '{}')", "enqueue('a', '1', $_, '{}')") }
		  'NULL', q{''}, map { "repeat('x', $_)" } 255, 256, 512, 513),
	(map { "enqueue('a', $_, 'e', '{\"b\":1,  \"a\":[]}'::json)" } 1, '1::int2', '1::int8', '1.50', "${id}::uuid"),
	(map { ("$_('a', '1', 'e', NULL)", "$_('a', '1', 'e', '[1,  2]')") } qw(enqueue enqueue_text enqueue_bytes)),
	(map { "enqueue_text('a', '1', 'e', repeat('x', $_->[0]), $_->[1])" }
		  [ 0, 'NULL' ], [ 1000000, 'NULL' ], [ 1000001, 'NULL' ], [ 999990, q{'{"a":"b"}'} ], [ 999991, q{'{"a":"b"}'} ]),
	with(map { "subject => $_" } quoted('', qw(a.b .a a. a..b a* a.> $a a$ _INBOXa), 'a b'), 'chr(127)', 'chr(133)',
		"repeat('x', 1024)", "repeat('x', 1025)"),
	with(map { "content_type => $_" } quoted('', 'a/b', ' a', 'a '), 'chr(9)', "repeat('x', 256)"),
	with(map { "dataschema => repeat('x', $_)" } 0, 1024, 1025),
	with(map { "priority => $_" } qw(NULL -101 -100 100 101)),
	with(map { "occurred_at => $_" } quoted(qw(infinity -infinity 0001-01-01Z 10000-01-01Z), '0001-12-31Z BC', '9999-12-31 23:59:59Z')),
	with(map { "on_conflict => $_" } 'NULL', quoted('', qw(error return Return))),
	with(q{not_before => 'infinity', aggregate_version => -1}, q{'{"Nats-Schedule":"@not_before"}', not_before => '2100-01-01Z'}),
	with(quoted(qw(null [] {} [1] 1 "" {"a":1} {"a":[]} {"a":null}), '{"a":"","A":"b"}', '{"a":"b","A":"b"}')),
	with(map { "(SELECT jsonb_object_agg('k' || g, 'v') FROM generate_series(1, $_) g)" } 100, 101),
	(map { header($_, q{'v'}) } '', 'a b', 'k' x 256, 'k' x 257, 'ce-' . 'a' x 20, 'ce-' . 'a' x 21,
		qw(a:b a!$%&*+-.^_`|~ ce- ce-a CE-a ce-A ce-id ce-data ce-aggregateversion ce-tracestate nats-x nats-ttl Content-TYPE)),
	header('k', "repeat('x', 63991)", "repeat('x', 63992)", "repeat('x', 65536)",
		map { ("chr($_) || 'x'", "'x' || chr($_)", "'x' || chr($_) || 'x'") } 10, 32, 127, 133, 160, 228, 5760, 8202, 8203, 8232, 12288, 65279),
	header('Nats-TTL', quoted(qw(never 0 1 999999999 1000000000 0000000001 1h30m 1m1h 1h5 0s 0h1s 1.5s h 277778h 1d))),
	header('Nats-Schedule', quoted(qw(@not_before x))),
	header('TraceParent', quoted($trace, uc($trace), "$trace-x", 'x', (map { $trace =~ s/^00/$_/r . '-x' } qw(01 ff)),
			$trace =~ s/-\w{32}/'-' . '0' x 32/er, $trace =~ s/-\w{16}-/'-' . '0' x 16 . '-'/er)),
	header('tracestate', quoted('a=b , ,c=d e', qw(a a= =b A=b 1=b 1@a=b a@1=b a=b=c a=@), ',',
			(map { ('k' x $_ . '=v', 'k=' . 'v' x $_) } 256, 257), (map { 'k' x $_ . '@a=v' } 241, 242), map { 'a=b,' x $_ } 32, 33)),
	(map { "enqueue('a', (SELECT id FROM loose), 'e', '{}', $_)" }
		  q{content_type => 'a/b'}, q{subject => '.'}, q{dataschema => '-'}, q{on_conflict => 'RETURN'}),
	(map { "inbox_accept_version('c', gen_random_uuid(), 'a', (SELECT id FROM loose), $_)" } 2, 3, 1),
	"inbox_set_version('c', 'a', (SELECT id FROM loose), NULL)",
	with("event_id => $id", "event_id => $id", "event_id => $id, on_conflict => 'return'"),
	(map { "enqueue_many($_)" } q{'{a}', '{1,2,1}', '{e}', '{1,2,3}', priority => '{1,NULL,3}'}, q{'{a}', '{}', '{e}', '{1}'},
		q{'[5:5]={a}', '{{1,2},{3,4}}', '{e}', '{1}', subject => '[0:0]={s}'}, q{'{a}', '{1,2}', '{e}', '{1,2,3}'},
		q{NULL, '{1}', '{e}', '{1}'}, q{'{a}', '{1,NULL}', '{e}', '{1}'}, q{'{a}', '{1}', '{e}', '{1}', headers => '{}'},
		q{'{a}', '{}', '{e}', '{1}', on_conflict => 'x'},
		map { "'{a}', '{1,2}', '{e}', '{1}', event_id => '{00000000-0000-0000-0000-000000000002}', on_conflict => '$_'" } qw(error return)));

# Two calls of one transaction give the same id. Each pair has an id of its own.
sub after_first
{
	my ($second, $on_conflict) = @_;
	my $options = "event_id => md5(\$\$$second $on_conflict\$\$)::uuid, on_conflict => '$on_conflict'";

	return "enqueue($second, $options) FROM outbox.enqueue('a', '1', 'e', '1', $options)";
}
my @repeats = map { after_first($_, 'return') } q{'a', '1', 'e', '1'}, q{'a', '1', 'e', '1', '{"try": "2"}'};
my @others = map { (after_first($_, 'return'), after_first($_, 'error')) } q{'b', '1', 'e', '1'}, q{'a', '2', 'e', '1'},
  q{'a', '1', 'f', '1'}, q{'a', '1', 'e', '2'}, q{'a', '1', 'e', '1', subject => 's'};
my @other_types = map { "enqueue($_, event_id => $id, on_conflict => 'return')" } q{'b', '1', 'e', '{}'}, q{'a', '1', 'f', '{}'};
my $large_headers = q{enqueue('a', '1', 'e', '{}', jsonb_build_object('a', repeat('x', 40000), 'b', repeat('x', 40000)))};
push @calls, "enqueue('a', '2', 'e', '2', event_id => $id, on_conflict => 'return')", @other_types, $large_headers;

my @traced = (with('NULL'), header('tracestate', q{'c=d'}), header('TRACEPARENT', "'$trace'"));

# The result or the SQLSTATE of each call, and then the rows. Of a generated id, only its kind is compared.
sub results
{
	my ($db, $table, $order) = @_;
	my $try = sub { return map { "SELECT pg_temp.try(\$call\$SELECT outbox.${_}::text\$call\$);\n" } @_ };
	my $out = source_sql(
		$node, 'app', join(
			'', q{CREATE FUNCTION pg_temp.try(call text, OUT result text) LANGUAGE plpgsql AS $$
			BEGIN EXECUTE call INTO result; EXCEPTION WHEN OTHERS THEN result := SQLSTATE; END $$;}, $try->(@calls),
			"SET outbox.traceparent = '$trace'; SET outbox.tracestate = 'a=b';", $try->(@traced)), $db);
	my $rows = $node->safe_psql(
		$db, qq{SELECT id_given, priority, payload_kind, occurred_at, not_before, aggregate_version, aggregate_type, aggregate_id,
		event_type, subject, content_type, dataschema, md5(headers::jsonb::text), md5(payload) FROM outbox.$table ORDER BY $order});

	$out =~ s/\w{8}-\w{4}-7\w{3}-[89ab]\w{3}-\w{12}/version 7/g;
	return ([ split(/\n/, $out) ], [ split(/\n/, $rows) ]);
}

my ($expected, $log) = results('postgres', 'log', 'position');
my ($got, $stored) = results('shop', 'source_event', 'n');
my @names = map { substr($_, 0, 120) } @calls, @traced;

is($got->[$_], $expected->[$_], $names[$_]) foreach 0 .. $#names;
is_deeply([ grep { /^42/ } @$expected ], [], 'no call is misspelled or denied');
is_deeply($stored, $log, 'both have stored the same events');

foreach my $db (qw(postgres shop))
{
	my $error_of = sub { return ($node->psql($db, "SELECT outbox.$_[0]", extra_params => [ '-U', 'app' ]))[2] };

	is($error_of->($_), '', "$db: a transaction may repeat an event") foreach @repeats;
	like($error_of->($_), qr/exists already\nDETAIL: .*another type.*\nHINT: .*id of its own/,
		"$db: it cannot give the id to another event: " . substr($_, 0, 45))
	  foreach @others, @other_types;
	like($error_of->($large_headers), qr/headers are too large\n.*\nHINT: .*payload/, "$db: headers that JetStream would refuse");

	my $adopt = q{SELECT outbox.adopt('twice', aggregate_type => '''a''', aggregate_id => 'n', event_type => '''e''',
		payload => 'to_jsonb(n)', backlog => 'true', %s)};
	$node->safe_psql($db, q{CREATE TABLE twice AS SELECT md5('twice')::uuid AS id, n FROM generate_series(1, 2) n});
	like(($node->psql($db, sprintf($adopt, q{event_id => 'gen_random_uuid()'})))[2], qr/determine the order.*HINT: .* sort/s,
		"$db: a backlog needs an order");
	$adopt =~ s/%s/sort => 'n', %s/;
	my $refusal = ($node->psql($db, sprintf($adopt, q{event_id => 'id'})))[2];
	my ($argument) = $refusal =~ /have the same event id.*HINT: .* or pass (event_id => '[^']*')/s;

	is($node->safe_psql($db, sprintf($adopt, $argument // 'no hint')), 2, "$db: nor can a backlog, but the hint works");
}

# The kit has a short test for the usual headers. These differ from a usual or a reserved one by at most one edit.
sub drawn { return $_[ rand(@_) ] }

sub edited
{
	my ($text) = @_;
	my $piece = drawn('', ' ', "\n", "\x7f", 'é', 'x' x 256, qw(0 f F g - _ : % ~));

	return uc($text) if rand() < 0.1;
	substr($text, drawn(0, length($text), rand(length($text))), drawn(0, 1), $piece) if rand() < 0.5;
	return $text;
}

sub drawn_header
{
	my @traces = ($trace, $trace =~ s/\w{32}/'0' x 32/er, $trace =~ s/\b\w{16}\b/'0' x 16/er, $trace =~ s/^00/ff/r);
	my @keys = qw(k X-Tenant ce-a ce-id Nats-TTL Nats-Msg-Id content-type traceparent tracestate);
	my @header = rand() < 0.4 ? ('traceparent', drawn(@traces)) : (edited(drawn(@keys)), drawn(qw(v 90 a=b), $trace));

	return sprintf(q{(jsonb_build_object('%s', '%s'))}, $header[0], edited($header[1]));
}

srand(1);
my $judge_headers = q{SET client_encoding = UTF8;
	CREATE FUNCTION pg_temp.verdict(headers jsonb) RETURNS text LANGUAGE plpgsql AS $$
	BEGIN
		PERFORM outbox.enqueue('a', '1', 'e', '{}', headers);
		RAISE SQLSTATE 'TAKEN';
	EXCEPTION WHEN OTHERS THEN
		RETURN SQLSTATE;
	END $$;
	SELECT h, pg_temp.verdict(h) FROM (VALUES } . join(', ', map { drawn_header() } 1 .. 2000) . ') drawn (h)';
my %verdicts = map { $_ => [ split(/\n/, source_sql($node, 'app', $judge_headers, $_)) ] } qw(postgres shop);

is_deeply($verdicts{shop}, $verdicts{postgres}, 'both judge drawn headers alike');
cmp_ok(scalar(grep { /TAKEN$/ } @{ $verdicts{shop} }), '>', 300, 'and accept many of them');

like(($node->psql('postgres', slurp_file(kit_file())))[2], qr/has the extension/, 'the kit is refused beside the extension');
like(($node->psql('shop', 'CREATE EXTENSION outbox'))[2], qr/holds the kit/, 'and the extension beside the kit');

# The move from the kit to the extension, once the sidecar has published all and is stopped.
source_sql($node, 'app', "SELECT outbox.inbox_accept('c', $id)");
source_sql($node, 'sidecar', q{SELECT count(*) FROM outbox.source_read(jsonb_build_object('protocol', 2, 'rows', 10, 'bytes', 1000, 'keep', 60,
	'position', 5000000000, 'sidecar', gen_random_uuid(), 'claim', 2, 'name', 'test',
	'version', (SELECT kit FROM outbox.source_version)))});
source_sql($node, 'owner', 'UPDATE outbox.source_receipt SET claim = 0; DELETE FROM outbox.source_event');
$node->safe_psql('shop', map { $_->{text} } grep { $_->{text} =~ /outbox_kit/ } blocks('docs/upgrading.md'));
is(source_sql($node, 'app', "SELECT outbox.inbox_accept('c', $id), outbox.enqueue('a', 1, 'e', '{}') IS NOT NULL"),
	'f|t', 'after a move to the extension, the same calls work and the inbox remembers');
is($node->safe_psql('shop', 'SELECT position > 5000000000 FROM outbox.events'), 't', "positions go on above the sidecar's");
ok(wait_for_query($node, 'shop', q{SELECT backlog = 1 FROM outbox.status() WHERE database = 'shop'}), 'and the jump is no backlog');

check_no_crash($node);
done_testing();
