# The examples for sqlc, GORM and bun take an order from their producer through NATS to its invoice. They connect
# through PgBouncer in transaction mode, with the least privileges, in both editions. Their own tests then cover what is
# peculiar to each of the three.

use strict;
use warnings;

use OutboxExamples;
use OutboxGo;
use OutboxNode;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_go();

my $examples = go_library() . '/examples';
my %program = map { $_ => go_build($examples, "./$_") } qw(bun gorm sqlc);
my ($node) = start_shop(pool_size => 5);

sub check_edition
{
	my ($edition) = @_;
	my ($server, $db, $id) = (@$edition{qw(node db)}, 0);
	local $ENV{DATABASE_URL} = 'default_query_exec_mode=exec';

	$server->safe_psql($db, slurp_file(checkout() . '/examples/queue.sql'));
	foreach my $name (sort keys %program)
	{
		my ($out, $err) = ('', '');

		check_producer($name, ++$id, sub { return $program{$name}, @_ });
		my $worker = start_example('invoicing', \$out, \$err, $program{$name});
		ok(wait_for_query($server, $db, "SELECT count(*) > 0 FROM invoices WHERE order_id = $id"),
			"$name: the event is handled");
		$worker->signal('TERM');
		ok($worker->finish, "$name: SIGTERM stops the worker");
		unlike("$out$err", qr/WARN|ERROR/, "$name: it has logged no trouble");

		is($server->safe_psql($db, "SELECT total FROM invoices WHERE order_id = $id"),
			'9.50', "$name: the order has one invoice");
		is_deeply([ map { $_->{payload} } messages_of('invoice', $id) ],
			['{"total": 9.50}'], "$name: the invoice has one event");
	}
	return;
}

in_both_editions(\&check_edition);

local $ENV{DATABASE_URL} = $node->connstr('postgres') . ' user=' . $node->safe_psql('postgres', 'SELECT current_user');
check_go_tests($examples, '-race', "./$_") foreach sort keys %program;

# bun.Tx has the methods of *sql.Tx, but would put the arguments into the statement's text.
my $wrong = PostgreSQL::Test::Utils::tempdir('wrong') . '/main.go';
append_to_file($wrong, slurp_file("$examples/bun/main.go") =~ s/\btx\.Tx\b/tx/r);
like((run_go($examples, qw(build -o /dev/null), $wrong))[1],
	qr/cannot use tx .*bun\.Tx/, 'an enqueue on a bun.Tx does not compile');

check_no_crash($node);
done_testing();
