# The starter's tests pass with Boot 3 on the kit, and with Boot 4 on the extension. If the machine has a JDK with
# virtual threads, the handlers' tests also run on those.

use strict;
use warnings;

use Cwd qw(realpath);
use File::Basename qw(basename);
use File::Path qw(make_path);
use File::Spec;
use OutboxJava;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_java();

my $settings = "listen_addresses = '127.0.0.1'\nmax_connections = 100\n";
my $node = new_cluster('main', extra => "${settings}outbox.workers = 0");
my $source = new_source('source', extra => $settings);

$_->[0]->safe_psql($_->[1], slurp_file(java_library() . '/spring-tests/schema.sql'))
  foreach [ $node, 'postgres' ], [ $source, 'shop' ];

# Returns a module like this one, without the jars that the starter uses only if they are there.
sub lean_copy
{
	my ($module) = @_;
	my $copy = PostgreSQL::Test::Utils::tempdir('lean');
	my $optional = qr/hibernate|persistence-api|-orm-|jpa|[.-]data[.-]|modulith|actuator|health|telemetry|tracing
	  |micrometer-(?:core|jakarta|metrics)|spring-aspects/x;

	make_path("$copy/target/lib");
	symlink($_, "$copy/target/lib/" . basename($_)) or die "symlink: $!"
	  foreach grep { basename($_) !~ $optional } glob(java_library() . "/$module/target/lib/*");
	return File::Spec->abs2rel(realpath($copy), realpath(java_library()));
}

sub check_boot
{
	my ($module, $url) = @_;
	local $ENV{OUTBOX_TEST_DATABASE} = $url;

	check_junit($module, qw(--select-package=pgoutbox.springtests --exclude-tag=lean));
	check_junit(lean_copy($module), '--select-class=pgoutbox.springtests.JooqAndFlywayTest');
	return;
}

# Returns the folder of a java command from release 21, or nothing.
sub newer_java
{
	my ($home) = grep { slurp_file("$_/release") =~ /^JAVA_VERSION="(\d+)/m && $1 >= 21 }
	  map { s{/release$}{}r } glob('/usr/lib/jvm/*/release');

	return $home ? "$home/bin" : ();
}

subtest('Boot 3', \&check_boot, 'spring-tests/boot3', jdbc_url($source, 'shop'));
subtest('Boot 4', \&check_boot, 'spring-tests/boot4', jdbc_url($node, 'postgres'));

if (my $folder = newer_java())
{
	local @ENV{qw(PATH OUTBOX_TEST_DATABASE)} = ("$folder:$ENV{PATH}", jdbc_url($node, 'postgres'));
	subtest('on virtual threads', \&check_junit,
		'spring-tests/boot4', '--select-class=pgoutbox.springtests.HandlerTest');
}

check_no_crash($node);
done_testing();
