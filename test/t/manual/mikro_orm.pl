# MikroORM keeps unpublished events and captures, but only with the settings of docs/schema-migrations.md.

use strict;
use warnings;

use OutboxDocs;
use OutboxMigrations;
use OutboxNode;
use Test::More;

needs_npm();
plan skip_all => 'no Node.js 22.17 or newer' if !$ENV{NEWER_NODE_BIN};

my $tool =
  { name => 'MikroORM', folder => npm_folder('test/apps/migrations/mikro-orm'), settings => 'mikro-orm.config.js' };

subtest 'a generated migration' => sub {
	check_tool($tool);
	check_without($tool, 'ignoreTriggers: true', 'extension', qr/^version 2 fails: .*cannot drop what capture/s);
	check_without($tool, 'ignoreTriggers: true', 'kit', qr/^the events are: 1 pending$/);
};

subtest 'schema:update' => sub {
	local $ENV{APP_UPDATES_SCHEMA} = 1;
	check_tool($tool);
	check_without($tool, q{ignoreSchema: ['outbox']}, 'kit', qr/^the events are gone/);
};

subtest 'schema:drop' => sub {
	foreach my $edition (qw(extension kit))
	{
		my ($sql, $run) = deployed($tool, $edition);

		$sql->(grep { /SET outbox.allow_reset/ } map { $_->{text} } blocks('docs/testing.md'))
		  if $edition eq 'extension';
		is($run->("PATH=$ENV{NEWER_NODE_BIN}:$ENV{PATH}", qw(node_modules/.bin/mikro-orm schema:drop --run))
			  . $sql->(q{SELECT to_regclass('orders')}), '', "$edition: it empties a test database");
	}
};

done_testing();
