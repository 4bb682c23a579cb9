# OutboxRebuild.pm
#
# What the tests of rebuilds share, in both editions: the captured table "orders", the read model of
# docs/read-models.md, a handler of the queue "totals", and the role "on_call".
# Each change adds 1 to an order's total, and the handler notes it in "seen". So those totals must rise by 1.

package OutboxRebuild;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use OutboxDocs;
use OutboxHealth;
use OutboxQueue;
use OutboxTest;
use Test::More;

our @EXPORT = qw(prepare_rebuilds step on_call becomes change_orders start_loop stop_loop replay has_each_change
  rebuild_from no_longer_rebuilds);

my $node;

# Returns the block of the page that has this text.
sub step
{
	my ($text) = @_;
	my ($block) = grep { index($_, $text) >= 0 } map { $_->{text} } blocks('docs/read-models.md');

	return ($block // croak "the page has no $text") =~ s/TRUNCATE order_totals\K/, seen/r;
}

sub on_call { my ($query) = @_; return sql("SET ROLE on_call;\n$query") }

sub becomes
{
	my ($query) = @_;

	return wait_for_query($node, 'postgres', $query) || croak "never true: $query\n" . sql('TABLE outbox.subscriptions');
}

sub prepare_rebuilds
{
	($node) = @_;
	prepare_queue($node);
	create_health_waits($node, 'postgres');
	sql(step('CREATE TABLE') . <<'SQL' =~ s/UPSERT/step('INSERT INTO')/er);
CREATE TABLE orders (id int PRIMARY KEY, total int);
CREATE TABLE seen (n serial, id int, total int, subject text, stream text);
CREATE TABLE running (loop text);
SELECT outbox.capture('orders', 'order');
INSERT INTO orders SELECT generate_series(1, 20), 0;
CREATE FUNCTION keep_total(text, numeric, text, bigint) RETURNS void LANGUAGE sql AS $$ UPSERT $$;
CREATE PROCEDURE handler() LANGUAGE plpgsql AS $$
DECLARE
	m outbox.message;
BEGIN
	WHILE EXISTS (SELECT FROM running WHERE loop = 'handler') LOOP
		SELECT * INTO m FROM outbox.receive('totals');
		COMMIT;
		PERFORM pg_sleep(0.02) WHERE m.event_id IS NULL;
		CONTINUE WHEN m.event_id IS NULL;
		BEGIN
			PERFORM outbox.take('totals', m.event_id);
			INSERT INTO seen VALUES (
				DEFAULT, (m.payload ->> 'id')::int, (m.payload ->> 'total')::int, m.subject, m.stream);
			PERFORM keep_total(m.aggregate_id, (m.payload ->> 'total')::numeric, m.event_type,
				(m.headers ->> 'ce-sequence')::bigint) WHERE m.aggregate_id IS NOT NULL;
		EXCEPTION WHEN SQLSTATE 'OBQ01' THEN
			NULL;
		END;
		COMMIT;
	END LOOP;
END $$;
CREATE PROCEDURE writer() LANGUAGE plpgsql AS $$
BEGIN
	WHILE EXISTS (SELECT FROM running WHERE loop = 'writer') LOOP
		UPDATE orders SET total = total + 1 WHERE id = (SELECT 1 + floor(random() * 20));
		COMMIT;
		PERFORM pg_sleep(0.02);
	END LOOP;
END $$;
CREATE ROLE on_call;
SELECT outbox.grant_operator('on_call'), outbox.grant_reader('on_call');
GRANT TRUNCATE ON order_totals, seen TO on_call;
GRANT ALL ON orders, order_totals, seen, seen_n_seq, running TO app;
SQL
	return;
}

sub _flush { return sql(q{SELECT outbox.flush('60 s')}) eq 't' || croak 'not published' }

sub change_orders
{
	my ($times) = @_;

	sql('UPDATE orders SET total = total + 1;' x $times);
	return _flush();
}

my %loops;

# Runs the procedure "handler" or "writer" in the background.
sub start_loop
{
	my ($name) = @_;

	sql("INSERT INTO running VALUES ('$name')");
	$loops{$name} = $node->background_psql('postgres');
	$loops{$name}->query_until(qr/begun/, "SET ROLE app;\n\\echo begun\nCALL $name();\n");
	return;
}

sub stop_loop
{
	my ($name) = @_;

	sql("DELETE FROM running WHERE loop = '$name'");
	$loops{$name}->query_safe('SELECT');
	delete($loops{$name})->quit;
	return;
}

sub _for_stream { my ($text, $stream) = @_; return $text =~ s/REBUILD/$stream/r =~ s/'rebuild'/'\L$stream'/r }

# Returns the page's transaction that rebuilds the queue from this stream, with any further arguments.
sub rebuild_from
{
	my ($stream, $arguments) = @_;
	my $transaction = _for_stream(step('rebuild_queue'), $stream);

	return $arguments ? $transaction =~ s/\);/, $arguments);/r : $transaction;
}

# Runs the page's replay into this stream, with any further arguments, and waits until it is done.
sub replay
{
	my ($stream, $arguments) = @_;
	my $call = _for_stream(step('outbox.replay('), $stream);

	on_call($arguments ? $call =~ s/\);/, $arguments);/r : $call);
	return becomes(qq{SELECT state = 'done' FROM outbox.replays ORDER BY requested_at DESC LIMIT 1});
}

sub no_longer_rebuilds
{
	return becomes(q{SELECT bool_and(reason IS NULL OR reason !~ 'rebuild') FROM outbox.health()});
}

# The handler has had each order's totals from this one on, once and in order.
sub has_each_change
{
	my ($first, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	no_longer_rebuilds();
	# Whatever comes twice or late is ahead of these last changes.
	change_orders(1);
	becomes('SELECT count(*) = 0 FROM (SELECT id, total FROM orders EXCEPT SELECT id, total FROM seen) lacking');
	return is(
		sql('SELECT id, array_agg(total ORDER BY n) FROM seen GROUP BY id ORDER BY id'),
		sql("SELECT id, ARRAY(SELECT generate_series($first, total)) FROM orders ORDER BY id"), $name);
}

1;
