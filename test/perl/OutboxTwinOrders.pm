# OutboxTwinOrders.pm
#
# An application for the twin in which two writers ship the lines of orders, which are in the table "t".
# A projection makes no event until an order is complete. The consumer counts each order's events.

package OutboxTwinOrders;

use strict;
use warnings;

use List::Util qw(shuffle);
use OutboxApplication qw(one_of chance);

my $QUERY = 'is_complete := NOT EXISTS (SELECT FROM app.t WHERE order_id = new.order_id AND NOT is_shipped)';
my $COUNTDOWN =
  'UPDATE app.orders SET unshipped = unshipped - 1 WHERE id = new.order_id RETURNING unshipped = 0 INTO is_complete';

# The last one goes by its own row alone, so its event can come too early.
my @PROJECTIONS = (
	{ volatility => 'VOLATILE', decision => $QUERY },
	{ volatility => 'VOLATILE', decision => $COUNTDOWN },
	{ volatility => 'STABLE', decision => $QUERY },
	{ volatility => 'VOLATILE', decision => 'is_complete := new.line = 1' });

# Seeds take the projections in turn, so any four in a row have all of them.
sub new
{
	my ($class, $seed) = @_;

	return bless { %{ $PROJECTIONS[ ($seed - 1) % @PROJECTIONS ] }, last_order => 0 }, $class;
}

sub schema
{
	my ($self) = @_;

	return <<"SQL";
CREATE SCHEMA app; CREATE TABLE orders (id int PRIMARY KEY, unshipped int);
CREATE TABLE t (order_id int REFERENCES orders, line int, is_shipped boolean, PRIMARY KEY (order_id, line));
CREATE FUNCTION completion(text, old t, new t) RETURNS jsonb LANGUAGE plpgsql $self->{volatility} AS \$\$
DECLARE is_complete boolean;
BEGIN $self->{decision}; RETURN CASE WHEN is_complete THEN to_jsonb(new.order_id) END; END \$\$;
GRANT USAGE ON SCHEMA app TO writer; GRANT ALL ON orders, t TO writer;
SELECT outbox.capture('t', 'order', '{order_id}', update_event => 'order.complete', projection => 'app.completion')
SQL
}

# Draws one or two new orders, each as { id, lines }.
sub new_orders
{
	my ($self) = @_;

	return map { +{ id => ++$self->{last_order}, lines => one_of(2, 3, 3) } } 1 .. one_of(1, 1, 2);
}

sub placement
{
	my ($self, $order) = @_;

	return "INSERT INTO orders VALUES ($order->{id}, $order->{lines}); "
	  . "INSERT INTO t SELECT $order->{id}, generate_series(1, $order->{lines}), false";
}

# The statements of the writers "a" and "b", who share the lines of these orders. Some pairs first lock the orders.
sub shipments
{
	my ($self, @orders) = @_;
	my @lock = chance(0.1) ? "SELECT FROM orders WHERE id >= $orders[0]{id} ORDER BY id FOR NO KEY UPDATE" : ();
	my %writes;

	foreach my $order (@orders)
	{
		push @{ $writes{ $_ % 2 ? 'a' : 'b' } },
		  "UPDATE t SET is_shipped = true WHERE order_id = $order->{id} AND line = $_"
		  foreach 1 .. $order->{lines};
	}
	return map { $_ => [ 'BEGIN', @lock, shuffle(@{ $writes{$_} }), one_of(('COMMIT') x 9, 'ROLLBACK') ] } qw(a b);
}

# These two are the consumer, as in OutboxTwinApplication.pm.
sub right_copy { return 'SELECT order_id, 1 FROM t GROUP BY order_id HAVING bool_and(is_shipped)' }

sub consume
{
	my ($self, $copy, $event) = @_;

	$copy->{ $event->{aggregate_id} }++;
	return;
}

1;
