# "Queues between services" of docs/managed.md as printed: first a service that only consumes, and then two that each
# publish and consume. NATS is a cluster of three servers, with the TLS, login and permissions of docs/connecting.md.

use strict;
use warnings;

use OutboxDocs;
use OutboxKeys qw(certificate secret_file);
use OutboxQueue;
use OutboxServer;
use OutboxSidecar;
use OutboxSource;
use OutboxSql qw(use_node);
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

sub printed
{
	my ($page, $pattern) = @_;
	my ($text) = grep { $_ =~ $pattern } map { $_->{text} } blocks("docs/$page");

	return $text // die "docs/$page has no block that matches $pattern";
}

# Returns a NATS user who reads one stream, and publishes to the service's own if it has one.
sub nats_user
{
	my ($name, $read, $own) = @_;
	my $permissions = printed('connecting.md', qr/^permissions/) =~ s/_INBOX_outbox/_INBOX_$name/r;
	my $reading = printed('connecting.md', qr/^"\$JS/) =~ s/SHOP/$read/gr;
	my ($publishing) = $permissions =~ /publish: \[\n(.*?)^  \]/ms;
	my $entries = $reading . ($own ? $publishing =~ s/OUTBOX/$own/gr =~ s/"outbox\./"\L$own\E./r : '');

	return "{ user: $name, password: secret\n" . ($permissions =~ s/\Q$publishing\E/$entries/r) . '}';
}

# With aggregate ids in the subjects, an old nats-server is slow to fill a queue that has a filter.
my ($recommended) = printed('streams.md', qr/subject_template/) =~ /'outbox([.].*)'/;
like(printed('managed.md', qr/sidecar of $_/), qr/'$_\Q$recommended\E'/, "$_ has the recommended template")
  foreach qw(shop shipping);

my $authority = certificate('DNS:authority');
my $certificate = certificate('IP:127.0.0.1', $authority);
my $users = join("\n", '{ user: admin, password: secret }', nats_user('reader', 'SHOP'),
	nats_user('shop', 'SHIPPING', 'SHOP'), nats_user('shipping', 'SHOP', 'SHIPPING'));
my @nats = OutboxServer->start_cluster(3,
	probe => 1,
	authorization => "timeout: 60, users: [ $users ]",
	config => qq(tls { cert_file: "$certificate->{cert}", key_file: "$certificate->{key}", timeout: 60 }),
	tool => [ qw(--user admin --password secret --tls-ca), $authority->{cert} ]);
my $source = new_source('source');
my $directory = PostgreSQL::Test::Utils::tempdir_short();
my (%data, $sidecars);

# Starts a sidecar with the manual's settings that match. Without a volume, it gets an empty directory.
sub start_sidecar
{
	my ($service, $user, $settings, $volume) = @_;
	my $login = secret_file("$user:secret\n");
	my $config = secret_file(printed('managed.md', $settings)
		  . (printed('connecting.md', qr/^outbox.inbox_prefix/) =~ s/_INBOX_outbox/_INBOX_$user/r)
		  . "outbox.tls_ca_file = '$authority->{cert}'\noutbox.login_file = '$login'\n");

	$data{$service} = $volume // "$directory/" . ++$sidecars;
	return OutboxSidecar->start('--source', source_conninfo($source, 'sidecar', $service), '--config', $config,
		'--nats', join(',', map { 'tls://127.0.0.1:' . $_->port } @nats), '--data', $data{$service});
}

sub health_is
{
	my ($service, $of_source, $of_sidecar, $name) = @_;
	my $health = 'SELECT * FROM outbox.health()';
	my $summary = q{SELECT string_agg(concat_ws(' ', verdict, reason), ', ' ORDER BY reason) FROM outbox.health()};
	my $ask = sub { $source->safe_psql($service, $_[0]) . "\n" . sidecar_sql($data{$service}, $_[0]) };

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_until(60, sub { $ask->($summary) eq "$of_source\n$of_sidecar" }, sub { diag($ask->($health)) }),
		$name);
}

sub publish
{
	my ($service, $type, $event) = @_;

	return source_sql($source, 'app', "SELECT outbox.enqueue('$type', '1', '$event', '{}')", $service);
}

sub has_handled
{
	my ($service, $expected, $name) = @_;

	use_node($source, $service);
	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(
		wait_until(60, sub { app("CALL drain('$service')"); effects() eq $expected },
			sub { diag(effects(), sql('TABLE outbox.subscriptions; SELECT * FROM outbox.health()')) }),
		$name);
}

sub violations { return join("\n", map { $_->log_content =~ /^.*Violation.*$/mg } @nats) }

$source->safe_psql('postgres', 'CREATE DATABASE shipping OWNER owner');
run_kit($source, 'shipping');
source_sql($source, 'owner', q{SELECT outbox.grant_bridge('sidecar')}, 'shipping');
prepare_queue($source, $_) foreach qw(shop shipping);

# ---------------------------------------------- a service that only consumes

source_sql($source, 'owner', printed('managed.md', qr/subscribe_queue\('SHOP'/), 'shipping');
my $shipping = start_sidecar('shipping', 'reader', qr/stream_create/);
health_is('shipping', 'critical stream_trouble, critical subscription_stopped', 'critical stream_trouble',
	'the stream does not exist yet');
is($nats[0]->info('SHOP'), undef, 'the consumer does not create it');

my $shop = start_sidecar('shop', 'shop', qr/sidecar of shop/);
publish('shop', 'order', 'placed');
has_handled('shipping', '1/placed', 'the queue is filled once the publisher has created the stream');
health_is('shipping', 'ok', 'ok', 'a service that only consumes is healthy');

# A relay that misses its stream sends a probe, which this user may not publish.
is(violations() =~ s/^.*"outbox\._probe".*\n?//mgr, '', 'NATS has denied it nothing but the probe');
my $denied = violations();

$shipping->finish('TERM');
publish('shop', 'order', 'paid');
$shipping = start_sidecar('shipping', 'reader', qr/stream_create/);
has_handled('shipping', '1/placed 1/paid', 'a sidecar with an empty directory goes on');
health_is('shipping', 'ok', 'ok', 'and is healthy');

is(sidecar_sql($data{shipping}, q{SELECT erased FROM outbox.erase('order', '1') WHERE place = 'stream SHOP'}),
	'0', 'it erases nothing in the stream of the publisher');
is(sidecar_sql($data{shipping}, 'SELECT coalesce(sum(missing + repaired), 0) FROM outbox.verify(repair => true)'),
	'0', 'and finds nothing to repair');
is($nats[0]->info('SHOP')->{messages}, 2, 'the stream is as it was');

# A lost stream is the publisher's to repair. A relay looks for a loss when it connects.
$shipping->finish('TERM');
$nats[0]->tool('delete', 'SHOP');
publish('shop', 'order', 'packed');
wait_until(60, sub { sidecar_sql($data{shop}, 'SELECT count(*) FROM outbox.stream_losses') eq '1' });
$shipping = start_sidecar('shipping', 'reader', qr/stream_create/, $data{shipping});
has_handled('shipping', '1/placed 1/paid 1/packed', 'the queue reads a stream that was created again');
health_is('shipping', 'warning messages_in_doubt', 'ok', 'the queue has doubts, and its sidecar reports no loss');
sidecar_sql($data{shop}, q{SELECT outbox.forget_loss('SHOP')});
app(q{SELECT outbox.forget_missed('SHOP', 'shipping')});

# ---------------------------------------- two services that publish and consume

source_sql($source, 'owner',
	printed('managed.md', qr/source_confirm/) =~ s/OUTBOX/SHIPPING/r . q{SELECT outbox.grant_producer('app')},
	'shipping');
$shipping->finish('TERM');
$shipping = start_sidecar('shipping', 'shipping', qr/sidecar of shipping/);
source_sql($source, 'owner', printed('managed.md', qr/subscribe_queue\('SHIPPING'/), 'shop');
publish('shipping', 'parcel', 'sent');
publish('shop', 'order', 'closed');
has_handled('shop', '1/sent', 'the shop gets the events of shipping');
has_handled('shipping', '1/placed 1/paid 1/packed 1/closed', 'and shipping still gets those of the shop');
health_is($_, 'ok', 'ok', "$_ is healthy") foreach qw(shop shipping);
is(violations(), $denied, 'the permissions of the manual cover everything');

$_->finish('TERM') foreach $shop, $shipping;
done_testing();
