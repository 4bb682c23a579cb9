# The image's command "postgres" chooses the libraries as docs/install.md says. The option -C makes the server print
# its list instead of starting. test/install/package/image/preload.pl starts the servers.

use strict;
use warnings;

use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my ($major) = map { m{/(\d+)/} } glob('/usr/lib/postgresql/*/bin/postgres');

plan skip_all => "no PostgreSQL in Debian's place, where the image has it" unless $major;

my $wrapper = checkout() . '/packaging/postgres-wrapper';
my $setting = 'shared_preload_libraries';
local $ENV{PG_MAJOR} = $major;

# Returns what the server prints with this postgresql.conf and these options.
sub libraries
{
	my ($conf, @options) = @_;
	local $ENV{PGDATA} = PostgreSQL::Test::Utils::tempdir();

	append_to_file("$ENV{PGDATA}/postgresql.conf", "$conf\n");
	append_to_file("$ENV{PGDATA}/postgresql.auto.conf", '');
	return join('', run_command([ $wrapper, @options, '-C', $setting ]));
}

is(libraries(''), 'outbox', 'no options');
is(libraries('', '-c', 'fsync=off'), 'outbox', 'the options of Testcontainers');
is(libraries("$setting = ''"), 'outbox', 'an empty list in a file');
is(libraries("$setting = 'citus, pg_cron'"), 'citus, pg_cron,outbox', 'a list in a file');
is(libraries("$setting = 'citus'", '-c', "$setting=pg_cron"), 'pg_cron,outbox', 'a list in the command');
is(libraries('', '--shared-preload-libraries=pg_cron'), 'pg_cron,outbox', 'a list in a long option');
is(libraries(qq{$setting = 'citus, "outbox"'}), 'citus, "outbox"', 'a list that has the library');
is(libraries("$setting = 'my_outbox'"), 'my_outbox,outbox', 'a list with a similar name');
is(libraries("$setting = 'outbox'", '-c', "$setting="), '', 'an empty list in the command');
like(libraries('', '-c', 'no_such_setting=1'), qr/FATAL: .*no_such_setting/, 'the server reports a wrong option');
command_like([ $wrapper, '--version' ], qr/\Apostgres \(PostgreSQL\) $major.*\n\z/, '--version');

done_testing();
