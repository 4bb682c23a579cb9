# Which roles can run pg_dump in a database with the extension.

use strict;
use warnings;

use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main');

sub dump_as
{
	my ($role, @options) = @_;

	return [ 'pg_dump', '-d', $node->connstr('shop'), '-U', $role, @options ];
}

$node->safe_psql('postgres', q{
	CREATE ROLE owner LOGIN; CREATE ROLE app LOGIN; CREATE ROLE stranger LOGIN; CREATE ROLE backup LOGIN IN ROLE pg_read_all_data;
	CREATE DATABASE shop OWNER owner});
$node->safe_psql('shop', q{
	CREATE EXTENSION outbox;
	CREATE TABLE orders (id int PRIMARY KEY);
	GRANT SELECT ON orders TO PUBLIC;
	SELECT outbox.grant_producer('app'), outbox.capture('orders'), outbox.enqueue('order', '1', 'placed', '"secret"')});

command_like(dump_as($_, '--schema-only'), qr/CREATE TABLE public\.orders/, "$_ dumps the schema") foreach qw(owner app);
command_like(dump_as('owner', '--schema-only', '-Fc'), qr/^PGDMP/, '... also in the custom format');
command_like(dump_as('stranger', '--exclude-schema', 'outbox'), qr/COPY public\.orders/, 'any role dumps what is outside the schema outbox');
command_fails_like(dump_as('owner'), qr/permission denied for table/, 'the owner does not get the events by a dump');
command_like(dump_as('backup'), qr/COPY outbox\.log_0 .*\n1\t/, 'pg_read_all_data is enough for a full dump');

done_testing();
