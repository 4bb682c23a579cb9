# A captured row is deleted and erased before its event is published. Consumers still learn that it has gone.

use strict;
use warnings;

use JSON::PP qw(decode_json);
use OutboxBridge qw(bridge_to);
use OutboxSource;
use OutboxSql;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'max_worker_processes = 16');
my %publisher = (postgres => 'postgres', shop => 'sidecar');

use_node($node);
add_source($node);
sql('CREATE DATABASE sidecar');
sql_in('sidecar', 'CREATE EXTENSION outbox');
bridge_to($node, 'sidecar', $node);

sub flush { my ($db) = @_; return sql_in($db, q{SELECT outbox.flush('60 s')}) }

# What the stream has of an aggregate type, by aggregate.
sub stream
{
	my ($type) = @_;
	my $json = JSON::PP->new->canonical;

	return [
		sort { substr($a, 0, 1) cmp substr($b, 0, 1) }
		map { join(' ', attribute($_, 'subject'), attribute($_, 'type'), $json->encode(decode_json($_->{payload}))) }
		grep { attribute($_, 'aggregatetype') eq $type } $nats->dump('OUTBOX') ];
}

foreach my $db (sort keys %publisher)
{
	my $erase = sub { my ($ids) = @_; sql_in($publisher{$db}, "SELECT FROM unnest('$ids'::text[]) id, outbox.erase('$db', id)") };

	sql_in(
		$db, qq{
		CREATE TABLE people (id int PRIMARY KEY, name text);
		CREATE TABLE phones (id int PRIMARY KEY, person int, number text);
		INSERT INTO people SELECT i, 'Ann' FROM generate_series(1, 4) i;
		INSERT INTO phones VALUES (7, 4, '555'), (8, 4, '556');
		SELECT outbox.capture('people', '$db');
		SELECT outbox.capture('phones', '$db', aggregate_id => '{person}',
			insert_event => 'added', update_event => 'changed', delete_event => 'removed');
		DELETE FROM people WHERE id = 1});
	flush($db);
	sql_in($publisher{$db}, 'SELECT outbox.pause()');
	sql_in(
		$db, q{
		DELETE FROM people WHERE id IN (2, 3);
		DELETE FROM phones WHERE id = 7;
		DELETE FROM phones WHERE id = 8;
		INSERT INTO people VALUES (3, 'Bob')});
	$erase->('{1, 2, 3, 4}');
	$erase->('{2}');
	sql_in($publisher{$db}, 'SELECT outbox.resume()');
	flush($db);
	is_deeply(
		stream($db),
		[ qq{2 $db.deleted {"id":2}}, '4 removed {"id":7,"person":4}', '4 removed {"id":8,"person":4}' ],
		"$db: each unpublished deletion arrives once with its key, unless the row is back");
}

sql(q{
	CREATE TABLE notes (id int PRIMARY KEY, body text);
	INSERT INTO notes VALUES (1, 'secret');
	SELECT outbox.capture('notes', 'note', old_values => true), outbox.pause();
	DELETE FROM notes});
sql(q{BEGIN; SELECT FROM outbox.erase('note', '1'); ROLLBACK; SELECT outbox.resume()});
flush('postgres');
is_deeply(stream('note'), ['1 note.deleted {"new":null,"old":{"id":1}}'], 'old_values keeps its shape, and a rollback undoes nothing');

check_no_crash($node);
done_testing();
