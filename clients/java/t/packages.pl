# A project outside the checkout gets the library from "scripts/dist java", and then from a git clone.
# Its program handles a message, on the module path and on the class path. The POM and the program of docs/java.md
# get the starter in both ways too.

use strict;
use warnings;

use File::Path qw(make_path);
use OutboxDist;
use OutboxDocs;
use OutboxJava;
use OutboxNode qw(checkout);
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_java();

my $node = new_cluster('main', extra => "listen_addresses = '127.0.0.1'\noutbox.workers = 0");
my $work = PostgreSQL::Test::Utils::tempdir('packages');
my ($version) = slurp_file(checkout() . '/outbox.control') =~ /^default_version = '(.*)'/m;
my $maven = 'mvn --batch-mode --quiet';

local $ENV{MAVEN_OPTS} = "-Dmaven.repo.local=$work/repository -XX:TieredStopAtLevel=1 -XX:+UseSerialGC";

sub check_commands
{
	my ($folder, $commands, $name) = @_;
	my ($ok, $output) = run_java(qw(timeout 600 env -C), "$work/$folder", qw(bash -ec), $commands);

	ok($ok, $name) or diag($output);
	return;
}

# Makes a new project, and a new repository.
sub start_afresh
{
	system_or_bail(qw(rm -rf), "$work/repository", "$work/shop", "$work/guide");
	link_maven_downloads("$work/repository");
	system_or_bail(qw(cp -R), java_library() . '/t/project', "$work/shop");
	return;
}

sub check_project
{
	my ($order, $launch) = @_;

	check_commands('shop', "$maven -Doutbox.version=$version compiler:compile dependency:copy-dependencies",
		'... a project compiles with it');
	$node->safe_psql('postgres', "SELECT outbox.put_message('billing', 'order', '$order', 'placed', '9950')");
	check_commands('shop', "java $launch '@{[ jdbc_url($node, 'postgres') ]}'", '... its program ends by itself');
	is($node->safe_psql('postgres', "SELECT payload FROM outbox.events WHERE aggregate_id = '$order'"), '9951',
		'... and has handled a message');
	return;
}

sub first_in_guide
{
	my ($language) = @_;
	my ($block) = grep { $_->{language} eq $language } blocks('docs/java.md');

	return $block->{text};
}

# Without its worker, the guide's program ends by itself. manual.pl runs it with the worker.
sub check_guide
{
	my ($install) = @_;
	local $ENV{SPRING_DATASOURCE_URL} = jdbc_url($node, 'postgres');
	local $ENV{OUTBOX_WORKERS_ENABLED} = 'false';
	my $events = q{SELECT count(*) FROM outbox.events WHERE aggregate_id = '42' AND payload = '{"cents": 9950}'};
	my $before = $node->safe_psql('postgres', $events);

	make_path("$work/guide/src/main/java/shop");
	append_to_file("$work/guide/pom.xml", first_in_guide('xml'));
	append_to_file("$work/guide/src/main/java/shop/Shop.java", first_in_guide('java'));
	check_commands('guide', "$install\n$maven spring-boot:run", "... the guide's project runs with the starter");
	is($node->safe_psql('postgres', $events), $before + 1, '... and has enqueued its event');
	return;
}

$node->safe_psql('postgres', q{SELECT outbox.subscribe_queue('OUTBOX', 'billing')});
my ($sources) = run_command([ qw(env -C), checkout(), qw(find clients/java -name target -prune -o -type f -print) ]);

new_repository("$work/outbox", split(/\n/, $sources));

start_afresh();
check_commands('outbox', "scripts/dist java; tar -xzf dist/pg-outbox-java-$version.tar.gz -C ../shop",
	'scripts/dist builds the archive');
my @artifacts = map { m{([^/]+)$} } glob("'$work/shop/pg-outbox-java/pgoutbox/*'");

is(scalar(@artifacts), scalar(() = published_modules()), '... which has the published modules, and no other');
foreach my $artifact (@artifacts)
{
	my $base = "$work/shop/pg-outbox-java/pgoutbox/$artifact/$version/$artifact-$version";

	ok(-s "$base$_", "... $artifact$_") foreach qw(.jar -sources.jar .pom);
	unlike(slurp_file("$base.pom"), qr/<parent>|\$\{/, '... whose POM stands alone');
}
check_project(1, '--module-path target/classes:target/dependency --module shop/shop.Main');

my $starter = "pg-outbox-spring-boot-starter/$version/pg-outbox-spring-boot-starter-$version.jar";
my (undef, $module) = run_java(qw(jar --describe-module --file), "$work/shop/pg-outbox-java/pgoutbox/$starter");

like($module, qr/^pgoutbox\.spring\@\Q$version\E automatic$/m, "... the starter's module is pgoutbox.spring");
# The archive is built already.
check_guide(first_in_guide('sh') =~ s{^.*scripts/dist java\n}{}mr);

start_afresh();
check_commands('.',
	"git clone --quiet file://$work/outbox clone; $maven -f clone/clients/java -pl spring-boot-starter -am install",
	'a clone installs the core and the starter');
check_project(2, q{-cp 'target/classes:target/dependency/*' shop.Main});
check_guide('');

check_no_crash($node);
done_testing();
