# The application test of docs/testing.md passes on the servers that the page's recipes for CI ask for.

use strict;
use warnings;

use Compose;
use Container;
use Test::More;

my $page = read_text('docs/testing.md');
my ($test, $testcontainers) = $page =~ /^```js\n(.*?)^```$/msg;
my ($file) = $page =~ /`(\S+\.test\.mjs)`/;
my ($up, undef, $run_test) = $page =~ /^ +- run: (.*)/mg;

local ($ENV{DATABASE_URL}) = $page =~ /^ +DATABASE_URL: (.*)/m;
write_text("$ENV{APPLICATION}/$file", $test);

sub application_test { return output_of([ 'env', '-C', $ENV{APPLICATION}, 'sh', '-c', $run_test ]) }

compose($up =~ s{vendor/outbox/}{}r);
like(application_test(), qr/ pass 1$/m, "the job's commands");
compose('docker compose down');

my ($nats_command, $postgres_command) = map { [/'([^']+)'/g] } $testcontainers =~ /withCommand\((.*?)\)/g;
my ($alias) = $testcontainers =~ /withNetworkAliases\('(\w+)'\)/;
my $nats = Container->run(name => $alias, image => 'nats', command => $nats_command);
my $postgres = Container->run(
	name => 'postgres',
	image => 'outbox',
	command => $postgres_command,
	environment => { POSTGRES_PASSWORD => 'postgres' },
	ports => { 5432 => 5432 });

$postgres->wait_healthy(qw(pg_isready -h 127.0.0.1 -p 5432));
like(application_test(), qr/ pass 1$/m, 'the commands that Testcontainers gets');
$_->stop foreach $postgres, $nats;

done_testing();
