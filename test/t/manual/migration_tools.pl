# Alembic, Django and Drizzle keep unpublished events with the settings of docs/schema-migrations.md.

use strict;
use warnings;

use File::Copy;
use OutboxDocs;
use OutboxMigrations;
use OutboxNode;
use Test::More;

foreach my $module (qw(alembic django psycopg2))
{
	plan skip_all => "no python3-$module" if !-e "/usr/lib/python3/dist-packages/$module";
}
needs_npm();

my $applications = checkout() . '/test/apps/migrations';

my $alembic = { name => 'Alembic', folder => "$applications/alembic", settings => 'migrations/env.py' };
check_tool($alembic);
check_without($alembic, 'include_object=include_object', 'kit', qr/^version 2 fails.*"events" already exists/s);
my ($filter) = page_text('docs/schema-migrations.md') =~ /^(def include_object.*?)^```/ms or die 'no function';
like(page_text('test/apps/migrations/alembic/migrations/env.py'), qr/\Q$filter\E/, "the function is the page's");

my $django = { name => 'Django', folder => "$applications/django", settings => 'shop/models.py' };
check_tool($django);
check_without($django, 'managed = False', 'kit', qr/^version 2 fails.*"events" already exists/s);

my $drizzle =
  { name => 'Drizzle', folder => npm_folder('test/apps/migrations/drizzle'), settings => 'drizzle.config.js' };
copy(checkout() . '/examples/drizzle/outbox.mjs', $drizzle->{folder}) or die "copy: $!";
check_tool($drizzle);
check_without($drizzle, q{schema: './schema.mjs'}, 'kit', qr/^version 1 fails.*^events \d+ columns/ms,
	q{schema: './*.mjs',});

done_testing();
