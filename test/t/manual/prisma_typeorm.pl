# Prisma and TypeORM keep unpublished events and captures, unless the application maps something in the schema outbox.

use strict;
use warnings;

use OutboxDocs;
use OutboxMigrations;
use OutboxNode;
use Test::More;

needs_npm();
plan skip_all => 'no Node.js 22.17 or newer' if !$ENV{NEWER_NODE_BIN};

my $prisma = { name => 'Prisma', folder => npm_folder('test/apps/migrations/prisma'), settings => 'schema.prisma' };

check_tool($prisma);
foreach my $edition (qw(extension kit))
{
	check_without($prisma, 'schemas = ["public"]', $edition, qr/^version 2 fails.*^DROP TABLE "outbox"."inbox"/ms,
		'schemas = ["public", "outbox"]');
}

my $typeorm = { name => 'TypeORM', folder => npm_folder('test/apps/migrations/typeorm') };

check_tool($typeorm);
{
	local $ENV{APP_DROPS_SCHEMA} = 1;

	# The tables are new, and so are their triggers. This answer comes only if both events are pending.
	is(outcome_of($typeorm, 'kit'), 'objects of outbox have changed',
		'TypeORM: schema:drop keeps the events of the kit');
	local $ENV{APP_MAPS_EVENTS} = 1;
	like(outcome_of($typeorm, 'kit'), qr/^the events are gone/, '... but not with an entity for outbox.events');
}

my ($sql, $run) = deployed($typeorm, 'extension');
my @rebuild = qw(APP_DROPS_SCHEMA=1 sh deploy);

like($run->(@rebuild), qr/outbox.uncapture/, 'TypeORM: with the extension, schema:drop is refused');
$sql->(grep { /SET outbox.allow_reset/ } map { $_->{text} } blocks('docs/testing.md'));
is($run->(@rebuild), '', '... but not in a test database');

like(page_text('docs/producing.md'), qr/\*\*With Prisma or TypeORM, map nothing in the schema `outbox`/,
	'the page that offers to map outbox.events warns of both');

done_testing();
