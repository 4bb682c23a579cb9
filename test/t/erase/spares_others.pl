# outbox.erase() deletes no message of another database, and calls a stream clean only if its own messages are gone.
# Each case draws two databases that publish the same aggregate to one stream. ERASE_SEED and ERASE_CASES choose others.

use strict;
use warnings;

use OutboxArchive;
use OutboxBridge;
use OutboxSource;
use OutboxTest;
use Test::More;

my $seed = $ENV{ERASE_SEED} // 5;
my $nats = OutboxNats->start;
my $here = new_cluster('here', nats => $nats, create_extension => 0, allows_streaming => 1,
	extra => "max_worker_processes = 24\njit = off");
my $source = new_source('source', kit => 0);

$here->safe_psql('postgres', 'CREATE DATABASE model; CREATE DATABASE used');
$here->safe_psql($_, 'CREATE EXTENSION outbox') foreach qw(model used);
$here->safe_psql('used', q{SELECT outbox.enqueue('setup', '1', 'done', '{}')});
wait_published($here, 'used') or die 'not published';
$here->safe_psql('postgres', "ALTER DATABASE $_ IS_TEMPLATE true; ALTER DATABASE $_ SET outbox.cloudevents_source = '/$_'")
  foreach qw(model used);

# The second server has the same templates.
$here->backup('copy');
my $there = OutboxCluster->new('there');
$there->init_from_backup($here, 'copy');
$there->start;

my %CHOICES = (
	origin => [ 'new', 'sidecar', 'sidecar', 'template model', 'template used', 'copy of the other', 'copy of the other' ],
	arms => [ 'at once', 'later', 'twice' ],
	other_is => [ 'a namesake', 'a namesake', 'a neighbour' ],
	source => [ 'default', 'default', 'default spelled out', 'of the server', 'of both servers', 'own' ],
	envelope => [qw(binary binary structured bare)],
	ids => [qw(generated generated random v7)],
	purged => [ 0, 1, 1 ]);
my %ID = (
	generated => 'NULL',
	random => 'gen_random_uuid()',
	v7 => q{(lpad(to_hex((extract(epoch FROM now()) * 1000)::bigint), 12, '0') || '7'
		|| right(replace(gen_random_uuid()::text, '-', ''), 19))::uuid});

sub sql { return $_[0]{node}->safe_psql($_[0]{db}, "SET client_min_messages = error; $_[1]") }

sub create
{
	my ($case, $side, $original) = @_;
	my ($node, $db) = @$side{qw(node db)};
	my $template = $original ? $original->{db} : ($case->{origin} =~ /^template (\w+)/)[0];
	my %settings = (stream => "S$case->{n}", envelope => $case->{envelope},
		subject_template => "s$case->{n}.{aggregate_type}.{aggregate_id}.{event_path}");

	$settings{cloudevents_source} = "/shop/$side->{name}" if $case->{source} eq 'own';
	$settings{cloudevents_source} = "/outbox/$db" if $case->{source} eq 'default spelled out' && $side->{name} eq 'ours';
	$node->safe_psql('postgres', "CREATE DATABASE $db TEMPLATE " . ($template // 'template0'));
	$node->safe_psql('postgres', "ALTER DATABASE $db SET outbox.$_ = '$settings{$_}'") foreach keys %settings;
	return if $original && $case->{arms} eq 'later';
	sql($side, $template ? 'SELECT outbox.arm()' : 'CREATE EXTENSION outbox');
	return if $case->{origin} ne 'sidecar';
	$source->safe_psql('postgres', "CREATE DATABASE $side->{name} OWNER owner");
	run_kit($source, $side->{name});
	sql($side, sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($source, 'owner', $side->{name})));
	return;
}

sub publish
{
	my ($case, $side, $customer, $count) = @_;
	my $sql = qq{SELECT count(outbox.enqueue('customer', '$customer', 'changed', '"$side->{name} $customer"',
		event_id => $ID{ $case->{ids} })) FROM generate_series(1, $count)};
	my $before = sql($side, 'SELECT count(*) FROM outbox.events');

	$case->{origin} eq 'sidecar' ? source_sql($source, 'owner', $sql, $side->{name}) : sql($side, $sql);
	wait_for_query(@$side{qw(node db)}, "SELECT count(*) = $before + $count FROM outbox.events")
	  && wait_published(@$side{qw(node db)})
	  or die 'not published';
	return;
}

sub set_source_of_server
{
	my ($node, $value) = @_;

	$node->safe_psql('postgres', "ALTER SYSTEM SET outbox.cloudevents_source = '$value'; SELECT pg_reload_conf()");
	return wait_for_query($node, 'postgres', 'SHOW outbox.cloudevents_source', expected => $value);
}

sub try_case
{
	my ($case) = @_;
	my $is_copy = $case->{origin} eq 'copy of the other';
	my $is_near = $is_copy || $case->{other_is} eq 'a neighbour';
	my $ours = { name => 'ours', node => $here, db => 'shop' };
	my $theirs = { name => 'theirs', $is_near ? (node => $here, db => 'billing') : (node => $there, db => 'shop') };
	my $name = join(', ', map { "$_: $case->{$_}" } sort keys %$case);

	# Two sidecars that were given one source can't be told apart.
	my $is_shared = $case->{source} eq 'of both servers' && $case->{origin} ne 'sidecar';

	set_source_of_server($here, $case->{source} =~ /server/ ? '/company' : '');
	set_source_of_server($there, $is_shared ? '/company' : '');
	create($case, $theirs);
	publish($case, $theirs, 7, 1);
	create($case, $ours, $is_copy ? $theirs : undef);
	publish($case, $theirs, 42, 5);
	sql($ours, q{SELECT outbox.disarm('again')}) if $case->{arms} eq 'twice';
	sql($ours, 'SELECT outbox.arm()') if $case->{arms} eq 'twice' || $is_copy && $case->{arms} eq 'later';
	publish($case, $ours, $_, 2) foreach 42, 7;
	purge_all(@$ours{qw(node db)}) if $case->{purged};

	my $remaining = sql($ours, "SELECT remaining FROM outbox.erase('customer', '42') WHERE place = 'stream S$case->{n}'");
	my %stored = ('ours 42' => 0);

	$stored{$_}++ foreach map { $_->{payload} =~ /(\w+ \d+)"/ } $nats->dump("S$case->{n}");
	is_deeply([ @stored{ 'theirs 42', 'theirs 7', 'ours 7' } ], [ 5, 1, 2 ], "the other messages stay ($name)");
	ok($stored{'ours 42'} == 0 || $remaining ne '0', '... and its own are gone or reported');
	is($stored{'ours 42'}, 0, '... and gone where the log, a generated id or its own source proves them')
	  if !$case->{purged}
	  || $case->{envelope} ne 'bare'
	  && ($case->{source} eq 'own' || $case->{ids} eq 'generated' && $case->{origin} ne 'sidecar');
	$_->{node}->safe_psql('postgres', "DROP DATABASE $_->{db} WITH (FORCE)") foreach $ours, $theirs;
	$source->safe_psql('postgres', "DROP DATABASE IF EXISTS $_ WITH (FORCE)") foreach qw(ours theirs);
	return;
}

srand($seed);
my @cases = map {
	+{ n => $_, map { $_ => $CHOICES{$_}[ rand(@{ $CHOICES{$_} }) ] } sort keys %CHOICES }
} 1 .. $ENV{ERASE_CASES} // usual_or_full(7, 18);
try_case($_) foreach @cases;

# A real sidecar has one database, and gets its source from the server's settings.
my $alone = new_cluster('alone', nats => $nats, extra => "outbox.cloudevents_source = '/shop/alone'\njit = off");
my $sidecar = { name => 'ours', node => $alone, db => 'postgres' };

$source->safe_psql('postgres', 'CREATE DATABASE ours OWNER owner');
run_kit($source, 'ours');
sql($sidecar, sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($source, 'owner', 'ours')));
publish({ origin => 'sidecar', ids => 'random' }, $sidecar, 42, 2);
purge_all($alone, 'postgres');
is(sql($sidecar, q{SELECT erased, remaining FROM outbox.erase('customer', '42') WHERE place = 'stream OUTBOX'}), '2|0',
	'the source in the settings of a sidecar proves its old messages');

check_no_crash($_) foreach $here, $there, $alone;
done_testing();
