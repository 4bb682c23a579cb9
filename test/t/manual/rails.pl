# The Rails example works in both editions with Rails' own commands: its migrations, structure.sql, its tests, and
# its models as a role with the least privileges. The Ruby of docs/drivers.md is the example's.

use strict;
use warnings;

use File::Copy qw(copy);
use IPC::Run;
use OutboxDocs;
use OutboxNode;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'no Rails (Debian: ruby-railties, ruby-activerecord, ruby-pg)'
  if system(q{ruby -e '%w[railties activerecord pg].each { |name| gem name }' 2>/dev/null}) != 0;

my $example = checkout() . '/examples/rails';
my $db = 'shop_development';
my @utf8 = (initdb => [ '--encoding=UTF8', '--locale=C' ]);
my $nats_of_tests = OutboxNats->start;
my $nats;

# Nothing is published until a check starts the relay or the bridge.
my $main = new_cluster('main', nats => $nats_of_tests, create_extension => 0, @utf8,
	extra => "outbox.workers = 0\nmax_worker_processes = 16");
my $source = new_source('source', kit => 0, @utf8);

$main->safe_psql('postgres', 'CREATE ROLE app LOGIN');
$source->safe_psql('postgres', 'ALTER ROLE owner CREATEDB');

# Runs bin/rails as a role, and returns its output. Dies if it fails.
sub rails
{
	my ($edition, $role, @arguments) = @_;
	my ($out, $err);
	local @ENV{qw(PGHOST PGPORT PGUSER APP_ROLE)} = ($edition->{node}->host, $edition->{node}->port, $role, 'app');
	delete local @ENV{qw(DATABASE_URL RAILS_ENV RACK_ENV)};

	IPC::Run::run([ 'env', '-C', $edition->{folder}, 'bin/rails', @arguments ], '<', \'', '>', \$out, '2>', \$err)
	  or die "rails @arguments: $out$err";
	return $out;
}

sub copy_example
{
	my $folder = PostgreSQL::Test::Utils::tempdir('rails') . '/shop';

	system_or_bail('cp', '-R', $example, $folder);
	unlink("$folder/db/structure.sql", "$folder/db/outbox-source.sql");
	return $folder;
}

sub add_migration
{
	my ($edition) = @_;

	append_to_file("$edition->{folder}/db/migrate/20250102000000_add_price.rb", <<~'RUBY');
	class AddPrice < ActiveRecord::Migration[6.1]
	  def change
	    add_column :products, :price, :decimal
	  end
	end
	RUBY
	return;
}

sub messages
{
	my ($type) = @_;

	return [ map { "$_->{headers}{'ce-type'} $_->{payload}" } $nats->dump('OUTBOX', "outbox.$type.>") ];
}

sub check_edition
{
	my ($edition) = @_;
	my ($node, $owner) = @$edition{qw(node owner)};

	rails($edition, $owner, qw(db:create db:migrate));
	like(rails($edition, $owner, 'test'), qr/^7 runs, \d+ assertions, 0 failures, 0 errors, 0 skips/m,
		"the example's tests pass on structure.sql");

	# A first deployment also loads structure.sql, and runs no migration.
	rails($edition, $owner, 'db:reset');
	is(rails($edition, 'app', 'runner', checkout() . '/test/apps/drivers/with_rails.rb'),
		"SQL error: raised\nrollback: raised\nhandled\n", 'the inbox handles an event once, and hides no rollback');

	add_migration($edition);
	rails($edition, $owner, 'db:migrate');
	is($node->safe_psql($db, 'SELECT publish_state, count(*) FROM outbox.events GROUP BY 1'),
		'pending|4', 'the next migration keeps the unpublished events');
	source_sql($node, 'app', 'UPDATE products SET price = 5', $db);

	$edition->{publish}->();
	is($node->safe_psql($db, "SELECT outbox.flush('" . slack(60) . " s')"), 't', 'they are published');
	is_deeply(messages('order'), [ 'placed {"id": 1, "total": "9.5"}', (q{kept ["it's \\\\ ?"]}) x 2 ],
		"the order's events arrive, also two equal ones, and none that was rolled back");
	is_deeply(messages('product'),
		[ 'product.created {"id":1,"name":"Lamp"}', 'product.updated {"id":1,"name":"Lamp","price":5}' ],
		'the capture works before and after the migration');
	return;
}

# Each edition gets a NATS that no test database uses.
sub start_relay
{
	my ($database) = @_;

	$nats = OutboxNats->start;
	$main->safe_psql('postgres', "ALTER DATABASE $database SET outbox.nats_url = '" . $nats->url . "'");
	$main->append_conf('postgresql.conf', 'outbox.workers = 1');
	$main->reload;
	return;
}

sub start_bridge
{
	source_sql($source, 'owner', q{SELECT outbox.grant_bridge('sidecar')}, $db);
	start_relay('postgres');
	$main->safe_psql('postgres',
		"CREATE EXTENSION outbox; SELECT outbox.bridge('" . source_conninfo($source, 'sidecar', $db) . "')");
	return;
}

my %extension = (node => $main, owner => 'postgres', folder => copy_example(), publish => sub { start_relay($db) });
my %kit = (node => $source, owner => 'owner', folder => copy_example(), publish => \&start_bridge);

copy(kit_file(), "$kit{folder}/db") or die "copy: $!";
subtest('with the extension', \&check_edition, \%extension);
subtest('with the kit', \&check_edition, \%kit);

my $code = join('', map { slurp_file($_) } glob("$example/*/{,*/}*.rb")) =~ s/^ +//mgr;

foreach my $block (grep { $_->{language} eq 'ruby' } map { blocks($_) } qw(docs/drivers.md examples/rails/README.md))
{
	ok(index($code, $block->{text} =~ s/^ +//mgr) >= 0, "the code at line $block->{line} is the example's");
}

check_no_crash($main);
done_testing();
