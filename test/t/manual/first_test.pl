# The application tests of docs/testing.md pass as printed, and fail if the event is wrong or is not published.
# They and the SQL of that page and of docs/producing.md work in both editions, through PgBouncer.

use strict;
use warnings;

use OutboxDocs;
use OutboxExamples;
use OutboxNode;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_npm();
plan skip_all => 'no Django' if grep { !-e "/usr/lib/python3/dist-packages/$_" } qw(django psycopg2);

my ($node) = start_shop();
my ($test, $testcontainers, $stock_test) = map { $_->{text} } grep { $_->{language} eq 'js' } blocks('docs/testing.md');
my ($assemble) = grep { /assemble/ } map { $_->{text} } blocks('docs/testing.md');
my $application = npm_folder('examples/node');

system_or_bail('env', '-C', $application, 'sh', '-c', $assemble =~ s{vendor/outbox}{checkout()}er);

# Returns "passed", or what Node.js has printed.
sub run_node
{
	my ($edition, $db, $source) = @_;
	my $file = "$application/orders.test.mjs";
	local $ENV{DATABASE_URL} = "postgresql://$edition->{owner}\@127.0.0.1:$edition->{environment}{PGPORT}/$db";

	unlink($file);
	append_to_file($file, $source);
	my ($passed, @output) = run_example($edition->{owner}, 'env', '-C', $application, 'node', '--test', $file);
	return $passed ? 'passed' : "@output";
}

# Returns the first test with the migrations of an edition.
sub first_test
{
	my ($edition) = @_;

	return $test if $edition->{name} eq 'extension';
	my ($import, $migration) = $stock_test =~ /^(.*readFile.*\n)/mg;
	return $import . $test =~ s/^.*CREATE EXTENSION.*\n/$migration/mr;
}

# Returns the SQL blocks of a page that can be run.
sub statements_of
{
	my ($page) = @_;
	my @blocks = grep { $_->{language} =~ /^p?sql$/ } blocks($page);

	return map { $_->{text} } grep { !grep { $_->[0] eq 'not' } @{ $_->{directives} } } @blocks;
}

sub check_first_test
{
	my ($edition) = @_;

	is(run_node($edition, $edition->{db}, first_test($edition)), 'passed', 'the first test passes');
	is($edition->{nats}->info('OUTBOX')->{messages}, 1, 'and has published an event');
	return;
}

sub check_new_database
{
	my ($edition) = @_;
	my $source = $edition->{name} eq 'kit' ? $stock_test : $test;

	$edition->{node}->safe_psql('postgres', "CREATE DATABASE tests OWNER $edition->{owner}");
	is(run_node($edition, 'tests', $source), 'passed', "the edition's own test passes in a new database");
	like(run_node($edition, 'tests', $source =~ s/'placed'/'cancelled'/r),
		qr/ERR_ASSERTION/, 'it fails on another event');
	return;
}

# The database "tests" has the two events of those runs, and no sidecar.
sub check_shared_database
{
	my ($edition) = @_;
	my ($grant, $rollback, $handler, $allow, $reset) = statements_of('docs/testing.md');
	my $server = $edition->{node};

	$server->safe_psql('tests', "CREATE ROLE shop_test ROLE shop; $allow");
	source_sql($server, $edition->{owner}, $grant, 'tests');
	local $edition->{environment}{PGDATABASE} = 'tests';
	through_pool($rollback);
	is(through_pool('SELECT count(*) FROM outbox.events'), 2, 'a test sees its event, and rolls it back');
	source_sql($server, $edition->{owner}, qq{SELECT outbox.subscribe_queue('OUTBOX', 'shipping', from_now => true);
		$handler}, 'tests');
	is(source_sql($server, $edition->{owner}, 'SELECT count(*) FROM outbox.receive($$shipping$$)', 'tests'),
		0, "a handler's test leaves no message");
	source_sql($server, $edition->{owner}, q{SELECT outbox.unsubscribe('OUTBOX', 'shipping')}, 'tests');
	through_pool($reset);
	is(through_pool('SELECT count(*) FROM outbox.events'), 0, 'reset() removes the others');
	return;
}

sub check_django
{
	my ($edition) = @_;

	# PgBouncer's connection of the owner is older than the permission to reset.
	local @{ $edition->{environment} }{qw(PGHOST PGPORT PGDATABASE)} =
	  ($edition->{node}->host, $edition->{node}->port, 'tests');
	my ($passed, @output) =
	  run_example($edition->{owner}, '/usr/bin/python3', checkout() . '/test/apps/drivers/django_tests.py');

	ok($passed, "Django's test cases work with a captured table") or diag(@output);
	return;
}

# PgBouncer's idle connections would keep a database from being copied or dropped.
sub check_template
{
	my ($edition) = @_;
	my (undef, undef, undef, undef, undef, undef, @steps) = statements_of('docs/testing.md');
	my $server = $edition->{node};

	if ($edition->{name} eq 'kit')
	{
		s/^.*outbox\.(?:disarm|arm|flush)\(.*//mg foreach @steps;
		$steps[0] =~ s/CREATE EXTENSION outbox;/slurp_file(kit_file())/e;
	}
	my ($migrate, $copy, $use, $drop) = @steps;

	$server->safe_psql('postgres', 'CREATE DATABASE shop_template');
	$server->safe_psql('shop_template', $migrate);
	$server->safe_psql('postgres', $copy . $use);
	is($server->safe_psql('shop_test_1', 'SET ROLE shop_test; SELECT aggregate_id FROM outbox.events'),
		43, 'a copy of a template takes events');
	$server->safe_psql('postgres', $drop);
	return;
}

# This uses the template of check_template(). The kit needs no superuser, and so no template.
sub check_django_template
{
	my ($edition) = @_;
	my ($setting) = page_text('docs/testing.md') =~ /`("TEST": .*?)`/;
	my @django = ('shop_test', '/usr/bin/python3', checkout() . '/test/apps/drivers/django_template.py');

	return pass('no template is needed') if $edition->{name} eq 'kit';
	local @{ $edition->{environment} }{qw(PGHOST PGPORT)} = ($edition->{node}->host, $edition->{node}->port);
	$edition->{node}->safe_psql('postgres',
		'ALTER ROLE shop_test LOGIN CREATEDB; ALTER DATABASE shop_template OWNER TO shop_test');
	like((run_example(@django, ''))[2], qr/permission denied to create extension/, "Django's tests need a superuser");
	my ($passed, @output) = run_example(@django, $setting);
	ok($passed, 'unless they copy the template') or diag(@output);
	return;
}

my %sent;

sub check_producing
{
	my ($edition) = @_;
	my $published = q{SELECT count(*) = 4 FROM outbox.history('order', '42') WHERE publish_state = 'published'};

	$edition->{node}->safe_psql($edition->{db}, q{SELECT outbox.grant_reader('shop')});
	through_pool($_) foreach statements_of('docs/producing.md');
	ok(wait_for_query($edition->{node}, $edition->{db}, $published), "producing.md publishes the order's events");
	$sent{ $edition->{name} } =
	  [ map { [ @$_{qw(subject payload)}, @{ $_->{headers} }{qw(X-Team traceparent ce-type)} ] }
		  $edition->{nats}->dump('OUTBOX', 'outbox.order.42.>') ];
	return;
}

sub check_without_nats
{
	my ($edition) = @_;

	$edition->{nats}->stop;
	like(run_node($edition, $edition->{db}, first_test($edition) =~ s/flush\(\)/flush(\$\$10 ms\$\$)/r),
		qr/'pending'/, 'the first test fails without NATS');
	return;
}

in_both_editions($_)
  foreach \&check_first_test, \&check_new_database, \&check_shared_database, \&check_django, \&check_template,
  \&check_django_template, \&check_producing, \&check_without_nats;
is_deeply($sent{kit}, $sent{extension}, 'producing.md sends the same messages in both editions');

append_to_file("$application/containers.mjs", $testcontainers);
command_ok([ 'node', '--check', "$application/containers.mjs" ], 'the recipe for Testcontainers is valid JavaScript');

check_no_crash($node);
done_testing();
