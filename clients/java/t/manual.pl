# The program of docs/java.md leads to a handled event, as printed, outside the checkout, and with the page's hook.
# The other blocks compile beside it, and the page's test passes without NATS. The jars are those of the example, whose
# POM has the same dependencies as the page's. packages.pl builds the program with the page's own POM.

use strict;
use warnings;

use Carp;
use File::Path qw(make_path);
use IPC::Run;
use OutboxDocs qw(:DEFAULT library_set_up);
use OutboxJava;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_java();

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "listen_addresses = '127.0.0.1'");
my $project = PostgreSQL::Test::Utils::tempdir('manual');
my @blocks = blocks('docs/java.md');
my ($program, @fragments) = map { $_->{text} } grep { $_->{language} eq 'java' } @blocks;
my $class_path = "$project/classes:" . java_library() . '/examples/target/lib/*';
my @java = (qw(java -XX:TieredStopAtLevel=1 -cp), $class_path);

my $imports = join('', map { "import $_;\n" } qw(java.time.* java.util.* pgoutbox.* pgoutbox.spring.*
  org.springframework.context.annotation.* org.springframework.jdbc.core.simple.JdbcClient));

sub printed
{
	my ($pattern) = @_;
	my ($text) = grep { $_ =~ $pattern } map { $_->{text} } @blocks or croak "the page has no block with $pattern";

	return $text =~ s/127\.0\.0\.1:5432/'127.0.0.1:' . $node->port/er;
}

sub check_pom
{
	my $pom = printed(qr/<project>/);
	my $example = slurp_file(java_library() . '/examples/pom.xml');
	my $parent = slurp_file(java_library() . '/pom.xml');
	my $artifacts = sub { return [ grep { /starter/ && !/parent/ } $_[0] =~ /<artifactId>(.*?)</g ] };

	is_deeply($artifacts->($pom), $artifacts->($example), "the page's POM has the example's starters");
	is_deeply([ $pom =~ /<version>(.*?)</g ], [ map { $parent =~ /<\Q$_\E>(.*?)</ } qw(boot4.version revision) ],
		'... in the versions that are tested');
	return;
}

sub compile
{
	my ($test) = grep { /^class ShopTest/m } @fragments;
	my ($hook) = grep { /^Hook tenant/m } @fragments;
	my @members = map { /\A@/ ? $_ : "void statements() {\n$_}\n" } grep { $_ ne $test && $_ ne $hook } @fragments;

	append_to_file("$project/Shop.java", $program);
	append_to_file("$project/ShopTest.java", $test);
	append_to_file("$project/Hooks.java", "package shop;\n$imports\@Configuration\nclass Hooks {\n$hook}\n");
	append_to_file("$project/Blocks.java",
		"package shop;\n${imports}class Blocks {\nOutboxTemplate outbox;\nInvoices invoices;\n@members}\n");
	my ($ok, $output) =
	  run_java(qw(javac -parameters -proc:none -cp), $class_path, '-d', "$project/classes", glob("$project/*.java"));
	ok($ok, 'the program and the other ' . @fragments . ' blocks compile') or diag($output);
	return;
}

sub check_program
{
	my $output = '';
	my $running = IPC::Run::start([ @java, 'shop.Shop' ], '<', \'', '>', \$output, '2>&1');

	ok(wait_for_query($node, 'app', 'SELECT count(*) > 0 FROM invoice'), 'the program handles its event');
	sql(q{SELECT outbox.enqueue('order', '44', 'placed', '{"cents": 1}', headers => '{"tenant": "acme"}')});
	ok(wait_for_query($node, 'app', q{SELECT count(*) > 0 FROM invoice WHERE order_id = '44'}),
		'... and one of a tenant');
	$running->signal('TERM');
	$running->finish;
	like($output, qr/^billing order 42$/m, '... and prints what the page says');
	return;
}

sub check_test
{
	$nats->stop;
	sql(printed(qr/grant_reader/));
	my ($ok, $output) = run_java(@java, qw(org.junit.platform.console.ConsoleLauncher execute -c shop.ShopTest));
	ok($ok && $output =~ /\b1 tests successful/, "the page's test passes without NATS") or diag($output);
	return;
}

check_pom();
$node->safe_psql('postgres', library_set_up()->{database});
use_node($node, 'app');
sql(library_set_up()->{migration} . printed(qr/CREATE TABLE/));
sql(q{ALTER TABLE invoice ADD tenant text DEFAULT current_setting('app.tenant', true)});
make_path("$project/classes");
append_to_file("$project/classes/application.properties", printed(qr/spring\.datasource\.url/));

compile();
check_program();
check_test();
is(sql('SELECT order_id, cents, tenant FROM invoice ORDER BY 1'), "42|9950|\n44|1|acme",
	"only the program's invoices remain, each with the tenant of its event");

my $tested = slurp_file(java_library() . '/spring-tests/common/src/main/resources/application.properties');
like($tested, qr/\Q${\ printed(qr{probes\.enabled}) }\E/, "the starter's tests have the page's probes");

check_no_crash($node);
done_testing();
