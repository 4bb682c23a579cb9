# A source's only sidecar follows no other one, also when its volume moves to another machine.

use strict;
use warnings;

use OutboxBridge;
use OutboxCheapRead;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source');
my $node = new_cluster('sidecar', nats => $nats);
my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';

sub on { return $node->safe_psql('postgres', $_[0]) }
sub await { return wait_bridge($node, 'postgres', $_[0]) || die "not $_[0]" }

# In another directory, the sidecar has another identity, as it has after a restart of its machine.
sub crash_and_move
{
	my $data = $node->data_dir;

	$node->stop('immediate');
	system_or_bail('sh', '-c', 'mv "$0" "$0.old" && mkdir -m 700 "$0" && mv "$0.old"/* "$0" && rmdir "$0.old"', $data);
	return $node->start;
}

# Publishes an event, and verifies the log from the event before it.
sub goes_on
{
	my ($name) = @_;
	my $from = on('SELECT max(position) FROM outbox.events');
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	await(q{state IN ('waiting', 'active')});
	end_lease($source);
	put($source, 1, 'next');
	wait_finished($source) or die 'not published';
	my (undef, @said) = $node->psql('postgres', "SELECT checked, missing FROM outbox.verify(from_position => $from)");

	return is(join('', @said), '2|0', "$name leaves no gap");
}

note_cheap_pages($source);
bridge_to($node, 'postgres', $source, '1 s');
put($source, 1, 'first');
wait_finished($source) or die 'not published';
$node->stop;
system_or_bail('pg_dump', '-Fc', '-f', $dump, source_conninfo($source, 'owner'));
$node->start;
await(q{state = 'active'});

crash_and_move();
goes_on('a wait for its own lease');

reads_cheaply($source, 'before a crash');
during_cheap_read($source, 'the crash', \&crash_and_move);
goes_on('a cheap page that the crash has lost');

on(q{CREATE FUNCTION lose() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'the answer is lost'; END $$;
	DO $$ BEGIN EXECUTE format('CREATE TRIGGER lose BEFORE UPDATE OF progress ON outbox.bridge_source FOR EACH ROW
		WHEN (pg_postmaster_start_time() = %L) EXECUTE FUNCTION lose()', pg_postmaster_start_time()); END $$});
await(q{last_error ~ 'is lost'});
on('CHECKPOINT');
crash_and_move();
goes_on('an answer that the crash has lost');

$node->stop;
system_or_bail('pg_restore', '--clean', '-d', source_conninfo($source, 'owner'), $dump);
$node->start;
goes_on('a restore of the source from before the move');

check_no_crash($node);
done_testing();
