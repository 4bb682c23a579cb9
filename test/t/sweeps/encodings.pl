# A setting, a name or a text that was accepted works in a database of any encoding, and what the
# extension returns is valid there. This file's texts are bytes in UTF-8.

use strict;
use warnings;

use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $archive = PostgreSQL::Test::Utils::tempdir('archive');
my $nats = OutboxNats->start(monitor => 1, max_payload => 4096);
my $node = new_cluster('main', nats => $nats, initdb => [qw(--encoding=UTF8 --locale=C)], extra => <<"CONF");
outbox.cloudevents_source = '/shop/€'
outbox.stream_config = '{"description": "\\\\u20ac\\\\u0000", "max_msgs": 1000}'
outbox.archive_directory = '$archive'
outbox.max_attempts = 1
CONF

sub run { return $node->safe_psql($_[0], "SET client_encoding = 'UTF8'; SET client_min_messages = error; $_[1]") }
sub published { return wait_published($node, @_, timeout => 5) }
sub source_of { return join(' ', map { attribute($_, 'source') } $nats->dump(@_)) }

sub create_database
{
	my ($name, $encoding) = @_;

	run('postgres', qq{CREATE DATABASE "$name" ENCODING '$encoding' TEMPLATE template0});
	return run($name, 'CREATE EXTENSION outbox');
}

foreach my $encoding (qw(UTF8 LATIN1 SQL_ASCII EUC_JP))
{
	my $db = lc $encoding;

	create_database($db, $encoding);
	run($db, qq{SELECT outbox.route('routed', 'TO_$encoding', stream_config => '{"max_msgs": 7}'), outbox.enqueue('routed', '1', 'placed', '{}')});
	ok(published($db, 1), "$encoding: the relay works with settings that jsonb or the encoding cannot hold") or next;
	is_deeply([ @{ $nats->stream_config("TO_$encoding") }{qw(description max_msgs)} ], [ "\x{20ac}\0", 7 ], '... a route inherits what it does not set');
	like(source_of("TO_$encoding"), qr{^/shop/(?:€|%E2%82%AC)$}, '... and the source is that of the configuration file');
}
$node->append_conf('postgresql.conf', "outbox.stream_config = ''\noutbox.cloudevents_source = ''");
$node->restart;

create_database('データ', 'EUC_JP');
run('データ', q{SELECT outbox.enqueue('named', '1', 'placed', '{}')});
ok(published('データ', 1), 'a database publishes although its name is invalid in its own encoding');
ok(wait_for_query($node, 'データ', q{SELECT count(*) > 0 FROM outbox.purge('0')}, timeout => 5), '... and archives');
is(($node->psql('データ', 'SELECT count(*), count(problem) FROM outbox.verify_archive()'))[1], '1|0', '... and verifies its archive');

run('latin1', q{SELECT outbox.pause(subject => 'outbox.café')});
run('latin1', q{SELECT outbox.enqueue('order', '1', 'placed', '{}', subject => 'outbox.café', priority => 1), outbox.enqueue('order', '2', 'placed', '{}')});
ok(published('latin1', 2), 'LATIN1: other subjects go on during a pause');
is(run('latin1', q{SELECT publish_state FROM outbox.events WHERE subject = 'outbox.café'}), 'pending', '... and a paused subject with an accent waits');

my $not_utf8 = q{convert_from('\xe9', 'SQL_ASCII')};
is(join(' ', map { $_->[0] } sqlstates($node, 'sql_ascii', "SELECT outbox.route($not_utf8, 'A')",
	"SELECT outbox.route('a', 'A', stream_config => jsonb_build_object('description', $not_utf8))")), '22021 22021', 'SQL_ASCII: a route that is not UTF-8 is refused');

# Shared memory has room for the beginning of an error only. One of the three subjects is cut within a character.
foreach my $shift (1 .. 3)
{
	run('utf8', "SELECT outbox.enqueue_text('large', '$shift', 'placed', repeat('x', 5000), subject => 'outbox.' || repeat('x', $shift) || repeat('日', 100))");
	wait_for_query($node, 'utf8', "SELECT count(*) = $shift FROM outbox.dead_letters") or die;
	foreach my $db (qw(utf8 euc_jp))
	{
		is((sqlstates($node, $db, q{SELECT convert_from(textsend(last_error), getdatabaseencoding()) FROM outbox.status()}))[0][0], '00000', "$db: the status is valid text");
	}
}

check_no_crash($node);
done_testing();
