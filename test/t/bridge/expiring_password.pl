# A provider's token expires. outbox-sidecar reads PGPASSFILE at each connection, so a new one needs no restart.

use strict;
use warnings;

use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source');
my $dir = PostgreSQL::Test::Utils::tempdir_short();

sub expect_token
{
	my ($token) = @_;

	return $source->safe_psql('postgres', "ALTER ROLE sidecar PASSWORD '$token';
		SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'sidecar'");
}

sub write_token
{
	my ($token) = @_;

	append_to_file("$dir/next", '*:*:*:sidecar:' . $token =~ s/:/\\:/gr . "\n");
	chmod(oct('600'), "$dir/next") or die "chmod: $!";
	rename("$dir/next", "$dir/pgpass") or die "rename: $!";
	return;
}

sub publishes
{
	my ($count) = @_;

	source_sql($source, 'app', q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
	return wait_until(60, sub { (($nats->info('OUTBOX') // {})->{messages} // 0) == $count });
}

unlink($source->data_dir . '/pg_hba.conf');
$source->append_conf('pg_hba.conf', "local all sidecar scram-sha-256\nlocal all all trust");
$source->restart;
expect_token('db:5432/first');
write_token('db:5432/first');

local $ENV{PGPASSFILE} = "$dir/pgpass";
my $sidecar = OutboxSidecar->start('--source', source_conninfo($source), '--nats', $nats->url, '--data', "$dir/data");

ok(publishes(1), 'the sidecar logs in with the token in PGPASSFILE');
expect_token('db:5432/second');
ok(wait_until(60, sub { sidecar_sql("$dir/data", 'SELECT last_error FROM outbox.bridge_status') =~ /password/ }),
	'an expired token is reported');
write_token('db:5432/second');
ok(publishes(2), 'the next one is used without a restart');
is($sidecar->finish('TERM'), 0, 'the sidecar stops');

done_testing();
