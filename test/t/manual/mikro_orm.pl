# MikroORM keeps unpublished events and captures, but only with the settings of docs/schema-migrations.md.

use strict;
use warnings;

use OutboxMigrations;
use OutboxNode;
use Test::More;

needs_npm();
plan skip_all => 'no Node.js 22.17 or newer' if !$ENV{NEWER_NODE_BIN};

my $tool =
  { name => 'MikroORM', folder => npm_folder('test/apps/migrations/mikro-orm'), settings => 'mikro-orm.config.js' };

subtest 'a generated migration' => sub {
	check_tool($tool);
	check_without($tool, 'ignoreTriggers: true', $_, qr/^the events are: 1 pending$/) foreach qw(extension kit);
};

subtest 'schema:update' => sub {
	local $ENV{APP_UPDATES_SCHEMA} = 1;
	check_tool($tool);
	check_without($tool, q{ignoreSchema: ['outbox']}, 'kit', qr/^the events are gone/);
};

done_testing();
