# A subscription gets its NATS consumer without a further step wherever its database goes, and with the manual's
# permissions: after an update, a new filter, a failover, a dump, and on a new sidecar.
# A recreated database is a newcomer, and follows the remedy.

use strict;
use warnings;

use OutboxBridge;
use OutboxDocs qw(blocks page_text);
use OutboxRelease;
use OutboxRivals;
use OutboxSource;
use OutboxSql;
use OutboxSubscribe qw(prepare_publishing publish);
use OutboxTest;
use Test::More;

my $install = release_install('1.3.0');
my ($permissions) = grep { /^permissions\b/ } map { $_->{text} } blocks('docs/connecting.md');
my ($take_over) = page_text('docs/testing.md') =~ /`(SELECT outbox.take_over_consumer.*?)`/;

sub users { my ($rules) = @_; return "users: [ { user: admin, password: a }\n{ user: outbox, password: o\n$rules } ]" }

my $nats = OutboxNats->start(authorization => users($permissions), config => 'no_auth_user: admin');
my $node = new_cluster('main', install_path => $install->{path}, allows_streaming => 1, create_extension => 0,
	extra => "outbox.inbox_prefix = '_INBOX_outbox'\noutbox.retry_max_delay = '300ms'\nmax_worker_processes = 16\n"
	  . "outbox.nats_url = 'nats://outbox:o\@127.0.0.1:" . $nats->port . "'");
my $sequence = 0;

sub subscribe
{
	my ($db, $subject) = @_;

	return sql_in($db, "SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle', '$subject', ack_wait => '2 s')");
}

sub take_over
{
	my ($db, $owner) = @_;

	ok(waits_for_consumer($node, $db, 'OUTBOX', "belongs to another $owner"), "$db waits for another $owner");
	return sql_in($db, $take_over);
}

# One more message is published, and the database then has each one from this sequence on.
sub goes_on
{
	my ($db, $first, $name) = @_;
	my $query = q{SELECT string_agg(sequence::text, ' ' ORDER BY sequence) FROM effects};

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	publish('outbox.order.1.placed');
	ok(wait_for_query($node, $db, $query, expected => join(' ', $first .. ++$sequence)), $name);
	return wait_until(30, sub { consumer_state($nats, 'OUTBOX')->{ack_floor}{stream_seq} == $sequence })
	  || die 'no acknowledgement';
}

sub is_named
{
	my ($db) = @_;
	my $name = sql("SELECT format('system %s, database %s', system_identifier, oid)
		FROM pg_control_system(), pg_database WHERE datname = '$db'");

	return like(consumer_state($nats, 'OUTBOX')->{config}{description}, qr/$name$/, "the consumer names $db");
}

prepare_publishing($node, $nats);
create_rival($node, 'app');
wait_until(60, sub { $nats->info('OUTBOX') }) or die 'the relay creates no stream';
subscribe('app', 'outbox.order.>');
goes_on('app', 1, 'the release handles a message');
my $created = consumer_state($nats, 'OUTBOX')->{created};

sql_in('app', q{SELECT outbox.pause_subscription('OUTBOX', 'd')});
update_node($node, $install, 'app');
like(($node->psql('app', q{SELECT outbox.rewind_subscription('OUTBOX', 'd')}))[2], qr/ERROR.*not known/,
	'a rewind is refused until the worker has seen the stream');
sql_in('app', q{SELECT outbox.resume_subscription('OUTBOX', 'd')});
goes_on('app', 1, 'after an update');
is(consumer_state($nats, 'OUTBOX')->{created}, $created, 'with the same consumer');
is_named('app');

subscribe('app', 'outbox.*.1.>');
goes_on('app', 1, 'with a new filter');
sql_in('app', q{SELECT outbox.unsubscribe('OUTBOX', 'd')});
subscribe('app', 'outbox.order.>');
goes_on('app', 1, 'as a new subscription with yet another filter');

$node->backup('base');
goes_on('app', 1, 'beyond a backup');
$node->stop('immediate');
my $standby = PostgreSQL::Test::Cluster->new('standby', install_path => $install->{path});
$standby->init_from_backup($node, 'base', has_streaming => 1);
$standby->start;
$standby->promote;
prepare_publishing($node = $standby, $nats);
goes_on('app', 1, 'after a failover');

my $dump = $node->basedir . '/app.dump';
$node->command_ok([ 'pg_dump', '-Fc', '-f', $dump, $node->connstr('app') ], 'a dump is made');
goes_on('app', 1, 'beyond the dump');
sql('DROP DATABASE app WITH (FORCE); CREATE DATABASE restored');
$node->command_ok([ 'pg_restore', '-d', $node->connstr('restored'), $dump ], 'and restored');
sql_in('restored', 'SELECT outbox.arm()');
goes_on('restored', 1, 'in a restored dump');
is_named('restored');

sql('DROP DATABASE restored WITH (FORCE)');
create_rival($node, 'app');
subscribe('app', 'outbox.*.1.>');
take_over('app', 'database');
goes_on('app', $sequence + 1, 'in a recreated database, even with another filter');
sql('DROP DATABASE app WITH (FORCE)');

my $source = new_source('source');
foreach my $sidecar (qw(sidecar successor))
{
	create_rival($node, $sidecar);
	bridge_to($node, $sidecar, $source);
	subscribe($sidecar, 'outbox.order.>');
	take_over($sidecar, 'database') if $sidecar ne 'successor';
	put($source, 1, 'placed');
	wait_finished($source) or die 'the event is not published';
	goes_on($sidecar, ++$sequence, "on a $sidecar");
	sql("DROP DATABASE $sidecar WITH (FORCE)");
	end_lease($source);
}
unlike($nats->log_content, qr/Violation/, 'NATS has refused nothing');

$nats->write_config(authorization => users($permissions =~ s/^.*CONSUMER\S*(?:CREATE|DELETE).*\n//mgr));
$nats->restart;
$nats->api('CONSUMER.DELETE.OUTBOX.d', '');
create_outside($nats, 'OUTBOX', filter_subject => 'outbox.order.>', ack_wait => 2_000_000_000, max_ack_pending => 100);
create_rival($node, 'app');
subscribe('app', 'outbox.order.>');
take_over('app', 'client');
goes_on('app', 1, 'with a consumer that was made for it, and whose small window it may not change');

check_no_crash($node);
done_testing();
