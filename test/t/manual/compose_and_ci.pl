# compose.yaml, our workflows and the manual's job pass "docker compose config" and actionlint, and the manual
# agrees with them. Neither program needs a container engine.
# test/install/package/image/run runs the commands of these files.

use strict;
use warnings;

use IPC::Run;
use JSON::PP;
use OutboxDocs;
use OutboxNode;
use Test::More;

foreach my $program (qw(docker-compose actionlint))
{
	plan skip_all => "no $program in PATH" unless grep { -x "$_/$program" } split(/:/, $ENV{PATH});
}
plan skip_all => 'docker-compose is older than version 2' if qx(docker-compose version --short) =~ /^1\./;

delete local @ENV{ grep { /^(COMPOSE_|OUTBOX_\w+_PORT$)/ } keys %ENV };

# Returns the services of compose.yaml as Compose understands them. A warning is fatal too.
sub services
{
	my (@options) = @_;
	my @command = ('docker-compose', '--env-file', '/dev/null', '-f', checkout() . '/compose.yaml', @options);
	my $valid = IPC::Run::run([ @command, qw(config --format json) ], '<', \'', '>', \my $json, '2>', \my $errors);

	die "compose.yaml: $errors" if !$valid || $errors ne '';
	return decode_json($json)->{services};
}

sub addresses
{
	my ($service) = @_;

	return join(' ', map { ($_->{host_ip} // '*') . ":$_->{published}" } @{ $service->{ports} // [] });
}

# Returns "valid", or the findings.
sub lint_workflow
{
	my ($text) = @_;
	my $valid = IPC::Run::run([qw(actionlint -)], '<', \$text, '>', \my $findings, '2>&1');

	return $valid ? 'valid' : $findings;
}

# ------------------------------------------------------------------ Compose

my $services = services(qw(--profile managed));

is_deeply([ sort keys %{ services() } ], [qw(nats postgres)], 'PostgreSQL and NATS start by default');
is_deeply([ sort keys %$services ], [qw(kit nats postgres sidecar source)], 'the profile adds the kit and a sidecar');
foreach my $name (qw(postgres nats source sidecar))
{
	ok($services->{$name}{healthcheck}{test}, "$name has a health check");
	is($services->{$name}{volumes}[0]{type}, 'volume', "$name has a volume");
}
foreach my $name (qw(postgres kit sidecar))
{
	my $build = $services->{$name}{build};

	ok(-f "$build->{context}/$build->{dockerfile}" && !$services->{$name}{image}, "$name is built, and never pulled");
}
foreach my $name (grep { $services->{$_}{ports} } sort keys %$services)
{
	my ($address, $variable) = page_text('docs/install.md') =~ /^\| `$name`.*(127\.0\.0\.1:\d+).*\| `(\w+)` \|$/m
	  or die "the manual has no address of $name";

	is(addresses($services->{$name}), $address, "$name is only on loopback, at the manual's port");
	local $ENV{$variable} = 15000;
	is(addresses(services(qw(--profile managed))->{$name}), '127.0.0.1:15000', "$variable moves it");
}

# The image of PostgreSQL 18 has another default, and refuses to start with a volume that it would not use.
is($services->{$_}{environment}{PGDATA}, $services->{$_}{volumes}[0]{target}, "$_ has its data in its volume")
  foreach qw(postgres source);

my $dockerfile = page_text('packaging/Dockerfile');
my ($kit) = "@{ $services->{kit}{command} }" =~ /--file=(\S+)/ or die 'the service kit runs no file';
my @named = map { page_text($_) =~ /docker compose (?:exec|start|stop) (\w+)/g } pages();

like($dockerfile, qr{^RUN ln -s \S+/\$PG_MAJOR/\S+ \Q$kit\E$}m, "the kit's path fits each version of the image");
like($dockerfile, qr/apt-get install .* ca-certificates /, 'the image installs the public certificate authorities');
ok(@named && !grep({ !$services->{$_} } @named), "the manual's commands name services that exist") or diag("@named");
like(page_text('docs/testing.md'), qr/'\Q$services->{nats}{image}\E'/, 'Testcontainers gets the same image of NATS');

# ----------------------------------------------------------- GitHub Actions

my $workflow = page_text('.github/workflows/ci.yml');
my ($job) = map { $_->{text} } grep { $_->{language} eq 'yaml' } blocks('docs/testing.md');
my $address = addresses($services->{postgres});
my $password = $services->{postgres}{environment}{POSTGRES_PASSWORD};

is(lint_workflow($workflow), 'valid', "the project's workflow");
like($workflow, qr/image: debian:12\n.*- run: \$\{\{ matrix\.command /s, 'runs its jobs on Debian 12');
like($workflow, qr{install .*\bgit\n.*actions/checkout.*fetch-depth: 0}s, 'with the history');
like($workflow, qr/^ +options: .*--privileged/m, 'and with the right to mount');

# Without the SDK, .ci/run leaves the tests of .NET out, and passes.
my ($sdk) = page_text('scripts/dotnet.sh') =~ /needs the \.NET (\d+) SDK/ or die 'scripts/dotnet.sh names no SDK';

like($workflow, qr{actions/setup-dotnet.*dotnet-version: $sdk\.0\.x\n.*matrix\.command}s, 'it installs the .NET SDK');
like($workflow, qr/apt-get install .*\bcurl\b.*\blibicu\d+/, 'and what a bare Debian lacks for that');

my ($note) = $workflow =~ /! grep '\^([^']+)'/ or die 'the workflow does not look for a client that was left out';

like(page_text('.ci/run'), qr/"\Q$note\E/, 'it fails if .ci/run has left a client out');

my @parts = page_text('.ci/run') =~ /^\t\t(\w+)\)$/mg or die '.ci/run names no parts';
my ($oldest, $newest) = page_text('README.md') =~ /PostgreSQL (\d+) to (\d+)/ or die 'the README names no versions';

is_deeply([ sort $workflow =~ m{command: \.ci/run (\w+)}g ], [ sort @parts ], 'each part of .ci/run is a job');
is_deeply([ $workflow =~ /postgres: (\d+), part: short,/g ], [ $oldest .. $newest ],
	'so is the short run on each supported PostgreSQL');

my $release = page_text('.github/workflows/release.yml');

is(lint_workflow($release), 'valid', 'the workflow of a release');
like($release, qr{dotnet-version: $sdk\.0\.x\n.*run: make dist\n}s, 'installs the .NET SDK for "make dist"');

is(lint_workflow($job), 'valid', "the manual's job");
like($job, qr{DATABASE_URL: \Qpostgresql://postgres:$password\E\@\Q$address\E/}, 'connects to the service postgres');
like(lint_workflow($job =~ s/submodules:/submodule:/r), qr/"submodule"/, 'actionlint would notice a wrong input');

done_testing();
