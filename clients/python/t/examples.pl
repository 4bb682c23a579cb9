# The examples for Django and SQLAlchemy take an order from their producer through NATS to its invoice. They connect
# through PgBouncer in transaction mode, with the least privileges, in both editions.

use strict;
use warnings;

use OutboxExamples;
use OutboxNode;
use OutboxPython;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_python();

my ($node) = start_shop(pool_size => 3);
my $examples = python_library() . '/examples';
my ($oldest, $newest) = python_bins();
my %worker = (
	django => [qw(-m django outbox_worker --settings settings)],
	sqlalchemy => [qw(-m pg_outbox handler:invoicing)]);

sub check_edition
{
	my ($edition) = @_;
	my ($server, $db, $id) = (@$edition{qw(node db)}, 0);
	my $python = ($edition->{name} eq 'kit' ? $oldest : $newest) . '/python';

	$server->safe_psql($db, slurp_file(checkout() . '/examples/queue.sql'));
	foreach my $name (sort keys %worker)
	{
		my @python = ('env', '-C', "$examples/$name", $python);

		check_producer($name, ++$id, sub { return @python, 'producer.py', @_ });
		ok(wait_for_query($server, $db, 'SELECT count(*) = 1 FROM outbox.queued_message'), "$name: the event is queued");
		my $event_id = $server->safe_psql($db, 'SELECT event_id FROM outbox.queued_message');
		is_deeply([ run_example('invoicing', @python, @{ $worker{$name} }, qw(--timeout 3600 --until-idle)) ],
			[ 1, '', '' ], "$name: the worker ends in silence");

		# Without its entry in the inbox, an event is handled again.
		$server->safe_psql($db, qq{DELETE FROM outbox.inbox; DELETE FROM invoices WHERE order_id = $id;
			SELECT outbox.put_message('invoicing', 'order', '$id', 'placed', '{"total": 9.5}', '$event_id')});
		run_example('invoicing', @python, @{ $worker{$name} }, qw(--timeout 3600 --until-idle));
		is($server->safe_psql($db, "SELECT total = 9.5 FROM invoices WHERE order_id = $id"),
			't', "$name: the order has one invoice");
		is_deeply([ map { $_->{payload} } messages_of('invoice', $id) ],
			['{"total": 9.5}'], "$name: the invoice has one event, although it was written twice");
	}

	$edition->{nats}->stop;
	my (undef, undef, $report) =
	  run_example('invoicing', 'env', '-C', "$examples/django", $python, qw(-m unittest test_handler));
	like($report, qr/^Ran 2 tests .*^OK$/ms, "the Django example's tests pass without NATS");
	is($server->safe_psql($db, 'SELECT (SELECT count(*) FROM invoices), count(*) FROM outbox.queued_message'),
		'2|0', 'they leave nothing');
	return;
}

in_both_editions(\&check_edition);
check_no_crash($node);
done_testing();
