# The example for Spring Boot takes an order from its producer through NATS to its invoice. It connects through
# PgBouncer in transaction mode, with the least privileges, in both editions.

use strict;
use warnings;

use OutboxExamples;
use OutboxJava;
use OutboxNode;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_java();

my @shop = java_command('examples', 'shop.Shop');
my ($node) = start_shop(pool_size => 5);

sub check_edition
{
	my ($edition) = @_;
	my ($server, $db) = @$edition{qw(node db)};
	my ($out, $err) = ('', '');

	$server->safe_psql($db, slurp_file(checkout() . '/examples/queue.sql'));
	check_producer('spring', 1, sub { return @shop, @_ });

	my $worker = start_example('invoicing', \$out, \$err, @shop);
	ok(wait_for_query($server, $db, 'SELECT count(*) > 0 FROM invoices'), 'the event is handled');
	$worker->signal('TERM');
	$worker->finish;
	is($worker->full_result(0) >> 8, 128 + 15, 'SIGTERM ends the JVM');
	unlike("$out$err", qr/WARN|ERROR/, 'it has logged no trouble');

	is($server->safe_psql($db, 'SELECT order_id, total FROM invoices'), '1|9.50', 'the order has one invoice');
	is_deeply([ map { $_->{payload} } messages_of('invoice', 1) ], ['{"total": 9.50}'], 'the invoice has one event');
	return;
}

in_both_editions(\&check_edition);
check_no_crash($node);
done_testing();
