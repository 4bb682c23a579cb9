# An event does not name its table. So capture() of both editions refuses a default type that another table has,
# whoever owns that. It gives a notice if a given type may make one aggregate of two tables' rows. Migration tools hide
# notices, so lint() repeats it, and the reference has a query for the kit.

use strict;
use warnings;

use OutboxDocs;
use OutboxPsql;
use OutboxSource;
use OutboxTest;
use Test::More;

my $node = new_cluster('main');
my $db;

add_source($node);
$node->safe_psql('postgres', 'CREATE ROLE acme LOGIN; CREATE ROLE globex LOGIN');

# Returns the messages of a tenant's call. Each tenant has its own schema, which the other may not use.
sub capture
{
	my ($tenant, $arguments) = @_;

	return ($node->psql($db, "SELECT outbox.capture($arguments)", extra_params => [ '-U', $tenant ]))[2];
}

sub notice_of { my ($other) = @_; return qr/\A.*NOTICE: .* \Q$other\E .*\nDETAIL: .*\nHINT: .*aggregate_type.*\z/ }

# Returns the findings that a tenant's own lint() has of shared types.
sub findings
{
	my ($tenant) = @_;

	return source_sql($node, $tenant, q{SELECT severity, object, substring(problem FROM ' as (.*)') FROM outbox.lint()
		WHERE problem ~ 'same aggregate type'}, 'postgres');
}

sub check_lint
{
	is(findings('globex'), 'warning|globex.visits|acme.visits', "lint() names the namesake of a tenant's table");
	is(findings('acme'), <<~'ROWS' =~ s/\n\z//r, 'and the relatives, but not the lines of an order');
	warning|acme.visits|globex.visits
	info|acme.vans|acme.vehicles
	info|acme.vehicles|acme.vans
	ROWS
	capture('globex', q{'visits', 'globex_visit'});
	capture('acme', q{'vans'});
	is(findings('acme') . findings('globex'), '', 'until each has its own type');
	return;
}

# Each tenant runs the same migration in its own schema. Returns what the edition's check then says of shared types.
sub after_migration
{
	my ($call) = @_;
	my ($of_kit) = grep { /HAVING/ } map { $_->{text} } blocks('docs/reference/capture.md');
	my $check = $db eq 'shop' ? $of_kit : q{SELECT object FROM outbox.lint() WHERE problem ~ 'same aggregate type'};

	source_sql($node, $_, "SET client_min_messages = warning;
		SELECT outbox.uncapture(captured, name) FROM outbox.captures WHERE captured = 'orders'::regclass;
		DROP TABLE orders; CREATE TABLE orders (id serial PRIMARY KEY); $call", $db) foreach qw(acme globex);
	return join(' ', sort $node->safe_psql($db, $check) =~ /(\w+\.orders)/g);
}

sub check_tenants
{
	my ($advice) = map { $_->{text} =~ /^(SELECT .*current_schema.*)/m } blocks('docs/capture.md');

	is(after_migration(q{SELECT outbox.capture('orders', 'tenant_order')}), 'acme.orders globex.orders',
		"$db: a check names the tenants' tables");
	is(after_migration($advice), '', "$db: the manual's call has no finding");
	source_sql($node, $_, 'INSERT INTO orders DEFAULT VALUES', $db) foreach qw(acme globex);
	is($node->safe_psql($db, 'SELECT aggregate_type, aggregate_id FROM outbox.events ORDER BY 1'),
		"acme_order|1\nglobex_order|1", "$db: and gives each tenant its own aggregates");
	return;
}

sub check_schemas
{
	is(capture('acme', q{'orders'}), '', "$db: no notice for the first table");
	is(capture('acme', q{'orders', name => 'second'}), '', "$db: nor for its second capture");
	my $error = capture('globex', q{'orders'});
	my ($own, $shared) = $error =~ /(aggregate_type => '\w+')/g;

	like($error, qr/ERROR: .* acme\.orders /, "$db: another owner's namesake is refused");
	is(source_sql($node, 'globex', 'SELECT count(*) FROM outbox.captures', $db), 0, "$db: and is not captured");
	is(capture('globex', "'orders', " . ($own // 'NULL')), '', "$db: the hint gives it a type of its own");
	like(capture('globex', "'orders', " . ($shared // 'NULL')), notice_of('acme.orders'), "$db: or the same type");
	like(capture('globex', 'captured, aggregate_type, aggregate_id, name => name) FROM outbox.captures WHERE (true'),
		notice_of('acme.orders'), "$db: that call can be repeated with the arguments in outbox.captures");
	like(capture('acme', q{'orders'}), notice_of('globex.orders'), "$db: and so can the first table's");
	is(capture('globex', q{'orders', 'order'}), '', "$db: a type of its own ends it, though the other begins alike");
	is(capture('acme', q{'orders'}), '', "$db: also for the first table");

	my $type = qq{'Auftr\xc3\xa4ge "A" \\ 100%'};

	is(capture('acme', "'orders', $type"), '', "$db: a type may have any characters");
	like(capture('globex', "'orders', $type"), notice_of('acme.orders'), "$db: a notice if both are given that type");
	is(capture('globex', q{'orders', 'orders.created'}), '', "$db: none for the other's event type");
	return;
}

sub check_relatives
{
	is(capture('acme', q{'orders', 'order'}) . capture('acme', q{'lines', 'order', '{order_id}'}),
		'', "$db: no notice for lines that belong to their order");
	is(capture('acme', q{'cars'}) . capture('acme', q{'vans'}), '', "$db: nor for children with their own types");
	is(capture('acme', q{'cars', 'vehicle'}), '', "$db: nor for the first child with a type");
	like(capture('acme', q{'vans', 'vehicle'}), notice_of('acme.cars'), "$db: a notice for its sibling");
	like(capture('acme', q{'vehicles', 'vehicle'}), notice_of('acme.cars'), "$db: for their parent");
	is(capture('acme', q{'vehicles'}), '', "$db: unless that has its own type");
	like(capture('acme', q{'vans', 'vehicles'}), notice_of('acme.vehicles'), "$db: and for a child with that type");
	is(capture('acme', q{'visits'}), '', "$db: none for a partitioned table");
	like(capture('globex', q{'visits', 'visits'}), notice_of('acme.visits'), "$db: but one for its namesake");
	return;
}

sub check_parallel_migrations
{
	my ($first, $second) = map { OutboxPsql::session($node, user => $_, database => $db) } qw(acme globex);
	my $call = q{CREATE TABLE carts (id int PRIMARY KEY); SELECT outbox.capture('carts')};

	$first->start("BEGIN; $call");
	$first->finish;
	$second->start($call);
	wait_for_query($node, $db, 'SELECT count(*) > 0 FROM pg_locks WHERE NOT granted');
	$first->start('COMMIT');
	$first->finish;
	like(($second->finish)[1], qr/ acme\.carts /, "$db: of two parallel migrations, the second is refused");
	return;
}

foreach my $edition (qw(postgres shop))
{
	$db = $edition;
	$node->safe_psql($db, qq{
		SELECT outbox.grant_producer('$_');
		CREATE SCHEMA AUTHORIZATION $_;
		SET ROLE $_;
		CREATE TABLE orders (id int PRIMARY KEY);
		CREATE TABLE lines (order_id int, n int, PRIMARY KEY (order_id, n));
		CREATE TABLE vehicles (id int PRIMARY KEY);
		CREATE TABLE cars (PRIMARY KEY (id)) INHERITS (vehicles);
		CREATE TABLE vans (PRIMARY KEY (id)) INHERITS (vehicles);
		CREATE TABLE visits (id int PRIMARY KEY) PARTITION BY RANGE (id);
		CREATE TABLE rest PARTITION OF visits DEFAULT}) foreach qw(acme globex);
	check_schemas();
	check_relatives();
	check_lint() if $db eq 'postgres';
	check_tenants();
	check_parallel_migrations();
}

done_testing();
