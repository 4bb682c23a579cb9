# outbox-sidecar: its options, its directory, its signals, and where passwords end up.

use strict;
use warnings;

use Encode qw(encode);
use File::Path qw(make_path);
use IPC::Run;
use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $password = q{s3cret :'"\\ $(id) %41&@/};
my $nats = OutboxNats->start(user => 'relay', password => 's3cret@nats');
my $source = new_source('source');
my $top = PostgreSQL::Test::Utils::tempdir_short();
my $data = "$top/it's \"%41\"";
my $config = "$top/it's\\a\nfile";

sub encoded { return $_[0] =~ s/(\W)/sprintf('%%%02X', ord($1))/ger }

my $url = 'postgresql://sidecar:' . encoded($password) . '@' . encoded($source->host) . ':' . $source->port . '/shop';
my @options = ('--source', $url, '--nats', $nats->url, '--data', $data);

sub refused
{
	my ($name, $status, $says, @changed) = @_;
	my $sidecar = OutboxSidecar->start(@options, @changed);

	is($sidecar->finish, $status, "$name is refused");
	like($sidecar->log_text, $says, '... with the reason');
	return unlike($sidecar->log_text, qr/s3cret/, '... and without a password');
}

sub enqueue { return source_sql($source, 'app', q{SELECT outbox.enqueue('order', '1', 'placed', '{}')}) }
sub arrives { my ($count, $stream) = @_; return wait_until(60, sub { (($nats->info($stream) // {})->{messages} // 0) == $count }) }
sub answers { return wait_until(60, sub { sidecar_sql($data, 'SELECT 1') eq '1' }) }
sub postmaster { return (slurp_file("$data/cluster/postmaster.pid") =~ /^(\d+)/)[0] }

$source->safe_psql('postgres', "ALTER ROLE sidecar PASSWORD \$p\$$password\$p\$");
unlink($source->data_dir . '/pg_hba.conf');
$source->append_conf('pg_hba.conf', "local all sidecar scram-sha-256\nlocal all all trust");

program_help_ok('outbox-sidecar');
program_version_ok('outbox-sidecar');
refused('an unknown option', 2, qr/--sauce/, "--sauce=$url");
refused('a bare argument', 2, qr/no option/, $url);
refused('a password that is not encoded', 2, qr/%40/, '--source', 'postgresql://u:a/s3cret@127.0.0.1/shop');
refused('an open quote', 2, qr/--source/, '--source', q{dbname=shop password='s3cret});
refused('a line break in a password', 2, qr/PGPASSWORD/, '--source', 'postgresql://127.0.0.1/shop?password=s3cret%0A');
refused('a URL without a scheme', 2, qr/--nats/, '--nats', 'u:s3cret@127.0.0.1');
refused('a semicolon between URLs', 2, qr/commas/, '--nats', 'nats://u:s3cret@127.0.0.1:1;nats://u:s3cret@127.0.0.1:2');
refused('a time without a unit', 2, qr/unit/, '--keep', '3');
refused('a path that no socket fits', 2, qr/too long/, '--data', "$top/" . 'x' x 100);
refused('a missing file', 1, qr/cannot read/, '--config', $config);
refused('a cluster of somebody else', 1, qr/not a sidecar's/, '--data', $source->data_dir) if length($source->data_dir) <= 93;
append_to_file("$top/first.conf", "fsync = off\n");
symlink("$top/first.conf", $config) or die "symlink: $!";
refused('a directory with files', 1, qr/not a sidecar's/, '--data', $top);
ok(!-e $data, 'nothing was created');

# ---- a start that is interrupted, and one with the source and NATS down
my $sidecar = OutboxSidecar->start(@options, '--config', $config);
wait_until(60, sub { -e "$data/cluster.new" || -e "$data/cluster" }) or die 'no cluster is made';
is($sidecar->finish('TERM'), 0, 'SIGTERM during the setup ends it');
make_path("$data/cluster.new");
append_to_file("$data/cluster.new/PG_VERSION", 'what a kill leaves');

enqueue();
$source->stop;
$nats->stop;
$sidecar = OutboxSidecar->start(nameless_user() // (), @options, '--config', $config);
ok(answers(), 'it starts after that, without the source, NATS or a name for its user')
  or BAIL_OUT($sidecar->log_text);
ok(wait_until(60, sub { sidecar_check($data) =~ /^1 .*source_unreachable/s }), '--check fails and says why');
my @top = ('outbox-top', '-i', '0.1', '-h', $data, '-p', 5432, '-U', 'postgres', '-d', 'postgres');
like((run_command(\@top))[0], qr/^Source last contact - /m, 'outbox-top shows that the source has never answered');
like(sidecar_sql($data, 'SELECT outbox.report_html()'), qr/source unreachable.*<section id="source">/s, 'and so does the report');
$source->start;
$nats->restart;
ok(arrives(1, 'OUTBOX'), 'the event arrives when both are back');
ok(wait_until(60, sub { sidecar_check($data) =~ /^0 / }), '--check passes');
like((run_command(\@top))[0], qr/^Source last contact \d/m, 'outbox-top shows the contact');
$nats->tool('update', 'OUTBOX', '--max-msg-size', 2000);
source_sql($source, 'app', q{SELECT outbox.enqueue_text('file', '1', 'large', repeat('x', 3000))});
wait_until(60, sub { sidecar_check($data) =~ /aggregates_blocked/ });
like(sidecar_check($data), qr/^0 .*aggregate file 1 waits/s, '--check names a blocked aggregate, and still passes');
sidecar_sql($data, q{SELECT outbox.discard('too large', aggregate_type => 'file')});
wait_until(60, sub { sidecar_check($data) =~ /^0 ok/ });
is(sidecar_sql($data, q{SELECT count(*) FROM pg_indexes WHERE indexdef ~ 'outbox.log_0 .*event_id'}),
	1, 'its log has only one index on the ids');
is(sidecar_sql($data, 'SHOW listen_addresses'), '', 'it does not listen on the network');
is(join(' ', map { sprintf('%o', (stat)[2] & oct('777')) } $data, "$data/pgpass", "$data/nats-login"), '700 600 600', 'its files are private');

my $visible = join("\n", $sidecar->log_text, (map { slurp_file("/proc/$_/cmdline") } $sidecar->pid, postmaster()),
	sidecar_sql($data, 'SELECT setting FROM pg_settings'), sidecar_sql($data, 'TABLE outbox.bridge_status'),
	sidecar_sql($data, 'SELECT outbox.report_html()'));
my ($dump) = run_command([ 'pg_dump', '-h', $data, '-p', 5432, '-U', 'postgres', 'postgres' ]);
like($dump, qr/CREATE EXTENSION.*outbox/, 'it can be dumped');
unlike("$visible$dump", qr/s3cret/, 'no password is in the log, the arguments, the views or the dump');
refused('a second sidecar in the directory', 1, qr/another sidecar/);

append_to_file($config, "work_mem = 5MB\n");
kill('HUP', $sidecar->pid);
ok(wait_until(60, sub { sidecar_sql($data, 'SHOW work_mem') eq '5MB' }), 'SIGHUP reloads the settings');

# Kubernetes replaces a file by turning a link, and removes the old target.
append_to_file("$top/second.conf", "fsync = off\nwork_mem = 6MB\n");
unlink($config, "$top/first.conf");
symlink("$top/second.conf", $config) or die "symlink: $!";
kill('HUP', $sidecar->pid);
ok(wait_until(60, sub { sidecar_sql($data, 'SHOW work_mem') eq '6MB' }), 'also from the new target of a link');

mkdir("$top/elsewhere") or die "mkdir: $!";
append_to_file("$top/elsewhere/main.conf", "include 'more.conf'\n");
append_to_file("$top/elsewhere/more.conf", "fsync = off\nwork_mem = 7MB\n");
unlink($config);
symlink("$top/elsewhere/main.conf", $config) or die "symlink: $!";
kill('HUP', $sidecar->pid);
ok(wait_until(60, sub { sidecar_sql($data, 'SHOW work_mem') eq '7MB' }), 'which may include a file beside it');

my $megabytes = 5;
my %saved_with = (
	'a byte order mark' => sub { "\xEF\xBB\xBF$_[0]" },
	'CR' => sub { "# settings\n\n$_[0]" =~ tr/\n/\r/r },
	'CR LF' => sub { $_[0] =~ s/\n/\r\n/gr },
	'no-break spaces' => sub { " $_[0]" =~ s/ /\xC2\xA0/gr },
	'UTF-16' => sub { encode('UTF-16LE', "\x{FEFF}$_[0]") });
foreach my $form (sort keys %saved_with)
{
	unlink($config);
	append_to_file($config, $saved_with{$form}->('outbox.max_payload = ' . ++$megabytes . "MB\nfsync = off\n"));
	kill('HUP', $sidecar->pid);
	ok(wait_until(60, sub { sidecar_sql($data, 'SHOW outbox.max_payload') eq "${megabytes}MB" }), "also with $form");
}

my $client = IPC::Run::start([ 'psql', '-X', '-h', $data, '-p', 5432, '-U', 'postgres', '-d', 'postgres', '-c', 'SELECT pg_sleep(1000)' ],
	'<', \'', '>', \my $ignored, '2>&1');
wait_until(60, sub { sidecar_sql($data, q{SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'}) eq '1' }) or die 'no client';
is($sidecar->finish('TERM'), 0, 'SIGTERM ends it although a client is connected');
$client->finish;
like((run_command([ 'pg_controldata', "$data/cluster" ]))[0], qr/state: +shut down$/m, 'cleanly');
like(sidecar_check($data), qr/^1 /, '--check fails without a sidecar');

# ---- other options, from the environment, on a volume that was opened to its group
enqueue();
system_or_bail('chmod', '-R', 'g+rw', $data);
{
	local @ENV{qw(OUTBOX_SOURCE OUTBOX_NATS OUTBOX_DATA OUTBOX_KEEP)} =
	  (source_conninfo($source) . " password = '" . ($password =~ s/(['\\])/\\$1/gr) . q{'}, $nats->url, $data, '1 day');
	$sidecar = OutboxSidecar->start;
}
ok(arrives(2, 'OUTBOX'), 'a second start goes on, with a list of keywords as its source');
is(sidecar_sql($data, 'SELECT keep FROM outbox.bridge_status'), '1 day', 'and with its new options');

is($sidecar->finish('KILL'), 137, 'the command is killed');
ok(wait_until(60, sub { !-e "$data/cluster/postmaster.pid" }), 'and its server shuts down');
wait_until(60, sub { system('flock', '-n', $data, 'true') == 0 }) or die 'the directory stays locked';
$sidecar = OutboxSidecar->start(@options);
answers() or die 'no sidecar';
kill('KILL', postmaster());
is($sidecar->finish, 137, 'the death of the server ends the command with its status');
wait_until(60, sub { system('flock', '-n', $data, 'true') == 0 }) or die 'the directory stays locked';

# In a restarted container, another process has the id of the killed server.
foreach my $file ("$data/cluster/postmaster.pid", "$data/.s.PGSQL.5432.lock")
{
	my $text = slurp_file($file);
	my $living = (slurp_file($source->data_dir . '/postmaster.pid') =~ /^(\d+)/)[0];

	unlink($file);
	append_to_file($file, $text =~ s/^\d+/$living/r);
}
enqueue();
$sidecar = OutboxSidecar->start(@options);
ok(arrives(3, 'OUTBOX'), 'it starts after a kill, although another process has the id of its server');
$sidecar->finish('TERM');

# ---- secrets that end with a line break
my $published = 3;
foreach my $end ("\n", "\r\n")
{
	enqueue();
	local @ENV{qw(OUTBOX_SOURCE OUTBOX_NATS PGPASSWORD PGDATABASE)} =
	  map { $_ . $end } $url =~ s{:[^:@]*@(.*)/shop}{\@$1}r, $nats->url, $password, 'shop';
	$sidecar = OutboxSidecar->start('--data', $data);
	ok(arrives(++$published, 'OUTBOX'), 'it publishes with variables that end with ' . encoded($end));
	$sidecar->finish('TERM');
}

refused('a time that is no interval', 1, qr/interval/, '--keep', q{1 day'; SELECT '});
unlink("$data/cluster/PG_VERSION");
append_to_file("$data/cluster/PG_VERSION", "14\n");
refused('a cluster of another major version', 1, qr/PostgreSQL version 14/);

done_testing();
