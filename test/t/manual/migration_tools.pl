# Alembic, Django and Drizzle keep unpublished events with the settings of docs/schema-migrations.md.
# Alembic and Django also change and drop the captured table.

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

my $capture = q{SELECT outbox.capture('orders', 'order')};
my $third_order = q{INSERT INTO orders VALUES (3); SELECT count(*) FROM outbox.history('order', '3')};
my @change = qw(/usr/bin/python3 change.py);

foreach my $edition (qw(extension kit))
{
	my ($sql, $run) = deployed($alembic, $edition);

	is($run->(@change, 'columns'), '', "Alembic, $edition: a column is renamed and dropped");
	like($run->(@change, 'rebuild'), qr/cannot drop.*uncapture/s, '... a rebuild is refused, and names uncapture()');
	is($run->(@change, q{SELECT outbox.uncapture('orders')}, 'rebuild', $capture), '', '... with which it passes');
	is($sql->($third_order), 1, '... and events go on');
	is($run->(@change, q{SELECT outbox.uncapture('orders')}, 'drop'), '', '... until a down step drops the table');

	($sql, $run) = deployed($django, $edition);
	if ($edition eq 'extension')
	{
		my ($remedy) = $run->(@change, 'drop') =~ /^HINT: .*(SELECT .*?;)/m;

		is($run->(@change, $remedy // 'no hint', 'columns', $capture), '', 'Django: DeleteModel is refused with a hint');
	}
	else
	{
		is($run->(@change, 'columns'), '', 'Django, kit: a column is renamed and dropped');
	}
	is($sql->($third_order), 1, '... and events go on after RenameField and RemoveField');
}

my $drizzle =
  { name => 'Drizzle', folder => npm_folder('test/apps/migrations/drizzle'), settings => 'drizzle.config.js' };
copy(checkout() . '/examples/drizzle/outbox.mjs', $drizzle->{folder}) or die "copy: $!";
check_tool($drizzle);
check_without($drizzle, q{schema: './schema.mjs'}, 'kit', qr/^version 1 fails.*^events \d+ columns/ms,
	q{schema: './*.mjs',});

done_testing();
