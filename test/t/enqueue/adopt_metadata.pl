# An adopted row's event has its metadata, or the INSERT fails. adopt() warns of an argument that it cannot use.

use strict;
use warnings;

use OutboxDocs;
use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => "outbox.workers = 0\noutbox.max_payload = 4096\n");

use_node($node);
sql(q{CREATE ROLE app; CREATE ROLE writer; GRANT ALL ON SCHEMA public TO app; SELECT outbox.grant_producer('app')});

my $names = q{aggregate_type => '''order''', aggregate_id => 'n', event_type => '''placed''', payload => 'body'};

sub adopt { my ($more) = @_; return error_of("SET ROLE app; SELECT outbox.adopt('messages', $names, $more)") }

sub new_table
{
	my ($columns) = @_;

	return sql(qq{
		SET client_min_messages = error; SET ROLE app;
		SELECT outbox.unadopt("table") FROM outbox.adoptions; DROP TABLE IF EXISTS messages;
		CREATE TABLE messages (n int GENERATED ALWAYS AS IDENTITY, $columns); GRANT INSERT ON messages TO writer});
}

# Inserts a row, and returns the levels of the messages and an expression over the row's event.
sub outcome
{
	my ($column, $value, $expression) = @_;
	my (undef, $out, $err) = $node->psql('postgres', qq{
		BEGIN; SET LOCAL ROLE writer; INSERT INTO messages ($column) VALUES ($value); RESET ROLE;
		SELECT $expression FROM outbox.events; ROLLBACK});

	return join(' ', $err =~ /(WARNING|ERROR):/g, $out || ());
}

my %bad = (
	'a reserved key' => '"content-type": "text/plain"',
	'a line break' => '"note": "one\ntwo"',
	'a line break in a key' => '"one\ntwo": "x"',
	'an empty key' => '"": "x"',
	'a key in two cases' => '"tenant": "b"',
	'a key of NATS' => '"Nats-Msg-Id": "1"',
	'an attribute of ours' => '"ce-id": "1"',
	'a schedule without a time' => '"Nats-Schedule": "@not_before"',
	'a value that leaves no room for the payload' => '"big": "' . 'x' x 3500 . '"');

foreach my $types ([qw(json json)], [qw(jsonb jsonb)], [qw(bytea text)])
{
	my ($body, $type) = @$types;

	new_table("body $body DEFAULT '" . '1' x 1000 . "', metadata $type");
	is(adopt(q{headers => 'metadata'}), '', "$type: adopted without a warning");
	is(outcome('metadata', qq{'{"Tenant": "a", $bad{$_}}'}, 'headers'), 'ERROR', "$type: $_ fails")
	  foreach sort keys %bad;
	is(outcome('metadata', q{'{"Tenant": "a", "traceparent": "1"}'}, 'headers'),
		'{"Tenant": "a"}', "$type: an invalid trace is no trace");
}
my $trace = '"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"';
is(outcome('metadata', qq{'{$trace, "tracestate": "no"}'}, 'headers'), "{$trace}", 'a bad tracestate costs no trace');
is(outcome('metadata', q{'{"a": "b", "Traceparent": "1"}'}, 'headers'), '{"a": "b"}', "a trace's key has any case");
is(outcome('metadata', "'$_'", 'headers'), 'ERROR', "headers $_ fail")
  foreach '[1]', '"x"', '{broken', '{"a": "\u0000"}';
is(outcome('metadata', $_, 'headers IS NULL'), 't', "$_ means no headers") foreach qw(NULL '' 'null' '[]' '{}');
is( outcome('metadata', q{'{"a": 1, "b": true, "c": [2], "d": null}'}, 'headers'),
	'{"a": "1", "b": "true", "c": "[2]"}', 'other values than strings are sent as text');
is( outcome(
		'metadata',
		q{(SELECT json_object_agg(i, 'v') FROM generate_series(1, 101) i)},
		'(SELECT count(*) FROM jsonb_each(headers))'),
	'ERROR',
	'headers beyond the limit fail');
is(outcome('body', q{repeat('x', 5000)::bytea}, '1'), 'ERROR', 'a payload that is too large still fails');

new_table('body text, topic text, format text, made timestamp, due text');
adopt(q{subject => 'topic', content_type => 'format', occurred_at => 'made', not_before => 'due'});
my $options = q{subject, content_type, occurred_at < '2021-01-01', headers};
foreach my $case (
	[ q{'a.b', 'a/b', '2020-01-01'}, 'a.b|a/b|t|' ],
	[ q{'a b', 'a/b', '2020-01-01'}, 'ERROR' ],
	[ q{'a.b', E'a\nb', '2020-01-01'}, 'ERROR' ],
	[ q{'a.b', 'a/b', '10000-01-01'}, 'ERROR' ],
	[ q{'a.b', 'a/b', '-infinity'}, 'a.b|a/b|f|' ])
{
	is(outcome('topic, format, made', $case->[0], $options), $case->[1], "$case->[0] gives $case->[1]");
}
is(outcome('due', q{'soon'}, '1'), 'ERROR', 'a row with an unreadable not_before is not sent early');

new_table('body text, uuid varchar(36)');
like(adopt(q{event_id => 'uuid'}), qr/WARNING:.*event_id.*HINT:.*::uuid/s, 'an event_id that is not used warns');
new_table('body text, uuid varchar(36)');
is(adopt(q{event_id => 'uuid::uuid'}), '', '... but not with the cast');
is(outcome('uuid', 'gen_random_uuid()', 'event_id::text = (SELECT uuid FROM messages)'), 't', '... which keeps the id');

new_table('body text, metadata json');
sql(qq{INSERT INTO messages (metadata) VALUES ('{"Tenant": "a", $bad{'a reserved key'}}')});
like(adopt(q{headers => 'metadata', backlog => 'true'}), qr/ERROR:.*content-type.*HINT:.*expression/s,
	'a row of the backlog fails the call');
my ($omitting) = page_text('docs/migrating.md') =~ /`(headers => .*?content-type.*?)`/;
is(adopt("$omitting, backlog => 'true'"), '', '... until the value is omitted, as the manual shows');
is(sql('SELECT headers FROM outbox.events'), '{"Tenant": "a"}', '... and is then forwarded');
is(outcome('metadata', q{'null'}, 'count(*)'), 2, '... and so is a row without metadata');

sql(q{SELECT outbox.grant_monitor('writer')});
foreach my $case ([qw(jsonb payload)], [qw(text payload_text)], [qw(bytea payload_bytes)])
{
	my ($type, $argument) = @$case;

	new_table("body $type, metadata json");
	adopt(q{headers => 'metadata'});
	like(
		error_of(qq{
			BEGIN; SET LOCAL ROLE writer; INSERT INTO messages DEFAULT VALUES;
			SELECT outbox.adoption_enqueue('other', '1', 'other', $argument => '1')}),
		qr/permission denied for function enqueue/,
		"$type: a writer may not enqueue after its INSERT");
}

sql(q{CREATE DATABASE bytes TEMPLATE template0 ENCODING 'SQL_ASCII' LOCALE 'C'});
my (undef, $stored) = $node->psql('bytes', qq{
	CREATE EXTENSION outbox; CREATE TABLE messages AS SELECT 1 AS n, chr(228) AS body, '{}'::json AS metadata;
	SELECT outbox.adopt('messages', $names, headers => 'metadata', backlog => 'true')});
is($stored, 1, 'a text payload beside headers need not be UTF-8');

new_table('body text, made timestamp');
adopt(q{occurred_at => 'made'});
sql(q{ALTER DATABASE postgres SET track_functions = 'all'});
my $is_checked = q{coalesce(pg_stat_get_xact_function_calls('outbox.adoption_check'::regproc), 0) > 0};
is(outcome('made', $_, "DISTINCT $is_checked"), 'f', "occurred_at $_ is spared the check of metadata")
  foreach qw(NULL now() '0001-01-01');
is(outcome('made', $_, 'bool_and(occurred_at > now() - interval \'1 day\')'), 't', "occurred_at $_ means no time")
  foreach q{'infinity'}, q{'-infinity'};
is(outcome('made', $_, '1'), 'ERROR', "occurred_at $_ fails") foreach q{'10000-01-01'}, q{'0001-12-31 23:59 BC'};

new_table('body jsonb, "Headers" text, occurred_at timestamptz');
is(adopt(q{backlog => 'false'}), '', 'a table is adopted without its metadata');
sql('ALTER TABLE messages DROP "Headers", DROP occurred_at');
is(outcome('body', q{'[7]'}, q{bool_or(payload = '[7]')}), 't', 'so those columns can be dropped');

new_table('body jsonb, headers text');
is(adopt(q{headers => '(r.*).headers::jsonb', backlog => 'false'}), '', 'an expression resembles the generated one');
is(outcome('body', q{'[7]'}, q{bool_or(payload = '[7]')}), 't', 'and keeps its column');

new_table('body bytea');
sql('REVOKE EXECUTE ON FUNCTION outbox.enqueue_bytes(text, text, text, bytea, jsonb, text, uuid, timestamptz, integer,
	timestamptz, text, text, bigint, text) FROM app');
like(adopt(q{backlog => 'false'}), qr/permission denied/, 'a role that may not enqueue cannot adopt an empty table');

done_testing();
