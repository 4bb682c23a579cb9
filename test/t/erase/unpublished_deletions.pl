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
		SELECT outbox.capture('phones', '$db', aggregate_id => '{person}');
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
		[qq{2 $db.deleted {"id":2}}],
		"$db: an unpublished deletion arrives once, unless the row is back or its key is more than the aggregate id");
}

sql(q{
	CREATE TABLE notes (id int PRIMARY KEY, body text);
	INSERT INTO notes VALUES (1, 'secret');
	SELECT outbox.capture('notes', 'note', old_values => true), outbox.pause();
	DELETE FROM notes});
sql(q{BEGIN; SELECT FROM outbox.erase('note', '1'); ROLLBACK; SELECT outbox.resume()});
flush('postgres');
is_deeply(stream('note'), ['1 note.deleted {"new":null,"old":{"id":1}}'], 'old_values keeps its shape, and a rollback undoes nothing');

sql(q{
	CREATE TABLE cards (tenant text, id int, holder text, PRIMARY KEY (tenant, id));
	INSERT INTO cards VALUES ('t', 1, 'Ann'), ('t', 2, 'Ann');
	SELECT outbox.capture('cards', 'card', header_columns => '{"X-Tenant": "tenant", "X-Holder": "holder"}'), outbox.pause();
	DELETE FROM cards});
sql(q{SELECT outbox.discard('a mistake', event_id) FROM outbox.events WHERE aggregate_id = 't:1'});
wait_for_query($node, 'postgres', q{SELECT count(*) = 1 FROM outbox.discarded_events WHERE aggregate_id = 't:1'}) or die 'not discarded';
sql(q{SELECT FROM outbox.erase('card', 't:1')});
sql(q{BEGIN; SELECT outbox.enqueue('card', 't:2', 'noted', '{}'); PREPARE TRANSACTION 'writer'});
is(sql(q{SELECT remaining FROM outbox.erase('card', 't:2') WHERE place = 'log'}), 1, 'beside a writer, the deletion remains');
sql(q{ROLLBACK PREPARED 'writer'});
sql(q{SELECT FROM outbox.erase('card', 't:2'); SELECT outbox.resume()});
flush('postgres');
is_deeply(stream('card'), ['t:2 card.deleted {"id":2,"tenant":"t"}'], 'the next call repeats it, but never a discarded one');
is(sql(q{SELECT headers FROM outbox.events WHERE aggregate_type = 'card' AND headers IS NOT NULL}),
	'{"X-Tenant": "t", "outbox-key-only": "true"}', 'it has only the headers of its key');

check_no_crash($node);
done_testing();
