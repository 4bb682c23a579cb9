# A copy of a source reaches no stream of its original. The sidecar that has the lease may change what the source
# has recorded, and any other one waits for the owner.

use strict;
use warnings;

use OutboxBridge;
use OutboxRounds qw(new_sidecar point_bridge);
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_sidecar('sidecars', nats => $nats, extra => 'max_worker_processes = 24');
my $source = new_source('source');

sub on { return $node->safe_psql(@_) }
sub owner { return source_sql($source, 'owner', $_[1], $_[0]) }
sub invoice { return owner($_[0], "SELECT outbox.enqueue('invoice', '1', '$_[1]', '{}')") }
sub types { return $nats->info($_[0]) ? join(' ', map { attribute($_, 'type') } $nats->dump($_[0])) : '' }
sub stream_has { my ($stream, $types) = @_; return wait_until(60, sub { types($stream) eq $types }) }
sub bridge { return point_bridge($node, source_conninfo($source, 'sidecar', $_[1]), $_[0]) }

sub set_stream
{
	my ($db, $stream) = @_;

	return on('postgres', "ALTER DATABASE $db SET outbox.stream = '$stream';
		ALTER DATABASE $db SET outbox.subject_template = '\L$stream\E.{aggregate_type}.{aggregate_id}'");
}

sub add_sidecar
{
	my ($db, $stream, $source_db) = @_;

	on('postgres', "CREATE DATABASE $db");
	set_stream($db, $stream);
	on($db, 'CREATE EXTENSION outbox');
	return bridge($db, $source_db);
}

sub first_answer
{
	my ($db) = @_;

	wait_bridge($node, $db, 'num_nonnulls(last_error, last_contact_at) > 0') or die 'no answer';
	return on($db, 'SELECT state, last_error FROM outbox.bridge_status');
}

add_sidecar('production', 'SHOP', 'shop');
on('production', q{SELECT outbox.route('invoice', 'BILLING')});
invoice('shop', 'real');
stream_has('BILLING', 'real') && wait_finished($source) or die 'not published';

# A dump under another name
$source->safe_psql('postgres', 'CREATE DATABASE staging OWNER owner');
owner('staging', (run_command([ 'pg_dump', source_conninfo($source, 'owner') ]))[0]);
invoice('staging', 'trial');
add_sidecar('trial', 'STAGING', 'staging');
like(first_answer('trial'), qr/^unreachable\|.*"shop".*source_detach/, 'the sidecar of a copy waits for the owner');
like(first_answer('trial'), qr/own NATS account.*source_detach/, 'who is told what that sidecar needs');
is(on('trial', 'SELECT count(*) FROM outbox.routes'), 0, 'it does not get the routes');

owner('staging', 'SELECT outbox.source_detach()');
ok(stream_has('STAGING', 'trial'), 'a detached copy publishes to its own stream');
is(attribute(($nats->dump('STAGING'))[0], 'source'), '/outbox/staging', 'under its own name');
on('trial', q{SELECT outbox.erase('invoice', '1')});
is(types('STAGING'), '', 'it erases there');
is(types('BILLING'), 'real', 'and leaves the stream of the original alone');
bridge('production', 'staging');
like(first_answer('production'), qr/another source/, 'a sidecar of the original cannot bring the routes back');
bridge('production', 'shop');
wait_bridge($node, 'production', q{state = 'active'}) or die 'not active';

# This is the moment after the commit of bridge(), before the worker is restarted.
on('production', q{ALTER TABLE outbox.bridge_source DISABLE TRIGGER outbox_changed;
	UPDATE outbox.bridge_source SET conninfo = conninfo || ' dbname=staging';
	ALTER TABLE outbox.bridge_source ENABLE TRIGGER outbox_changed});
ok(wait_until(20, sub { on('production', 'SELECT last_error FROM outbox.bridge_status') =~ /another source/ }),
	'the connection to the old source does not answer for the new one');
bridge('production', 'shop');
wait_bridge($node, 'production', q{state = 'active'}) or die 'not active';

# Another stream, as with a snapshot or a rolling deploy
add_sidecar('next', 'NEXT', 'shop');
my ($remedy) = first_answer('next') =~ /(SELECT outbox.source_confirm\('NEXT'\))/;
ok($remedy, 'a sidecar with another default stream waits');
owner('shop', $remedy);
ok(wait_bridge($node, 'next', q{state = 'waiting'}), 'once the owner confirms, it is a spare beside the holder');
on($_, 'SELECT outbox.unbridge()') foreach qw(next trial);

# The holder's changes
set_stream('production', 'STORE');
$node->stop;
$source->safe_psql('postgres', 'ALTER DATABASE shop RENAME TO store');
$node->start;
bridge('next', 'store');
like(first_answer('next'), qr/source_confirm/, 'another name of the database is enough to hold a sidecar');
on('next', 'SELECT outbox.unbridge()');
bridge('production', 'store');
invoice('store', 'renamed');
ok(stream_has('BILLING', 'real renamed'), 'the holder needs no step after a rename and with another stream');
add_sidecar('spare', 'STORE', 'store');
like(first_answer('spare'), qr/^waiting/, 'nor does a sidecar that follows it');
on('spare', 'SELECT outbox.unbridge()');

# A call on the wrong database
owner('store', 'SELECT outbox.source_detach()');
wait_bridge($node, 'production', q{last_error ~ 'original of this copy'}) or die 'not refused';
owner('store', q{SELECT outbox.source_confirm('STORE')});
invoice('store', 'undone');
ok(stream_has('BILLING', 'real renamed undone') && wait_bridge($node, 'production', 'saved'),
	'a confirmation undoes a detach, and the sidecar saves its routes again');

my @refused = (
	'SELECT outbox.source_confirm(NULL)',
	q{SELECT outbox.source_confirm('a.b')},
	map { "SET LOCAL ROLE sidecar; SELECT outbox.source_$_" } q{confirm('A')}, 'detach()');
is(join(' ', map { $_->[0] } sqlstates($source, 'store', @refused)),
	'22023 22023 42501 42501', 'the calls take the name of a stream, and the owner');

check_no_crash($node);
done_testing();
