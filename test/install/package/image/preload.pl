# The image preloads the library whatever its command and its volume are, and keeps the user's own libraries.

use strict;
use warnings;

use Container;
use Test::More;

my $setting = 'shared_preload_libraries';
my $init_script = '/docker-entrypoint-initdb.d/init.sql';
my $enqueue = q{CREATE EXTENSION outbox; SELECT outbox.enqueue('order', '1', 'placed', '{}');};
my $flush = q{SELECT outbox.flush('90 s')};
my @with_nats = ('postgres', '-c', 'outbox.nats_url=nats://nats:4222');
my $nats = Container->run(name => 'nats', image => 'nats', command => [qw(nats-server --jetstream)]);

# Starts a server on the volume of that name, and returns its answer to a query. The options are those of a Container.
sub answer
{
	my ($query, $volume, %options) = @_;
	my $server = Container->run(
		name => 'postgres',
		image => 'outbox',
		environment => { POSTGRES_PASSWORD => 'secret' },
		volumes => { $volume => '/var/lib/postgresql/data' },
		%options);

	$server->wait_healthy(qw(pg_isready -h 127.0.0.1 -p 5432));
	my $answer = $server->execute([ qw(psql -XqAt -h /var/run/postgresql -p 5432 -U postgres -c), $query ]);
	$server->stop;
	return $answer;
}

sub libraries { return answer("SHOW $setting", @_) }

is(libraries('official', image => 'postgres'), '', 'the official image initializes a volume without the library');
foreach my $volume (qw(new official))
{
	foreach my $case (
		[ [qw(postgres -c fsync=off)], 'outbox' ],
		[ [qw(-c fsync=off)], 'outbox' ],
		[ [ 'sh', '-c', 'exec docker-entrypoint.sh postgres' ], 'outbox' ],
		[ [ 'postgres', '-c', "$setting=outbox" ], 'outbox' ],
		[ [ 'postgres', '-c', "$setting=auto_explain" ], 'auto_explain,outbox' ],
		[ [ 'postgres', '-c', "$setting=" ], '' ])
	{
		my ($command, $expected) = @$case;

		is(libraries($volume, command => $command), $expected, "$volume volume: @$command");
	}
	is(libraries($volume), 'outbox', "$volume volume: no command");
	is(libraries($volume, image => 'postgres'), '', "$volume volume: the official image can still start it");
}

my %flushing = (command => \@with_nats, files => { $init_script => "$enqueue CREATE TABLE flushed AS $flush" });

is(answer('TABLE flushed', 'flushing', %flushing), 't', 'an init script publishes');
is(libraries('altered', files => { $init_script => "ALTER SYSTEM SET $setting = auto_explain" }),
	'auto_explain,outbox', 'an init script sets its own list');

my %own_file = (
	command => [ @with_nats, '-c', 'config_file=/etc/own.conf' ],
	files => { '/etc/own.conf' => "$setting = 'auto_explain'\n", $init_script => $enqueue });

is(answer($flush, 'own_file', %own_file), 't', "with the user's config_file, an init script's event is published");
is(libraries('own_file', %own_file), 'auto_explain,outbox', 'and the libraries of that file are kept');

$nats->stop;
done_testing();
