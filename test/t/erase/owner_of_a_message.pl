# outbox.erase() reads whose a message is from its headers or its structured body, and never from its subject.
# All events here have left the log, and the template has changed so that each subject seems to be another's.

use strict;
use warnings;

use OutboxArchive;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, create_extension => 0, extra => "max_worker_processes = 24\njit = off");
my $ann = qq{ann "50%" \\ \xC3\xBC};

foreach my $envelope (qw(binary structured bare))
{
	my $sql = sub { $node->safe_psql($envelope, "SET client_encoding = UTF8; $_[0]") };
	my $set = sub { $node->safe_psql('postgres', "ALTER DATABASE \"$envelope\" SET outbox.$_") foreach @_ };

	$node->safe_psql('postgres', "CREATE DATABASE \"$envelope\" TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'");
	$set->("envelope = $envelope", "stream = $envelope", "cloudevents_source = '/shop%20/$envelope'",
		"subject_template = '$envelope.{aggregate_type}.{event_type}.{aggregate_id}'");
	$nats->tool('create', $envelope, "$envelope.>");
	$sql->(qq{CREATE EXTENSION outbox;
		CREATE FUNCTION fail(m outbox.message) RETURNS void LANGUAGE plpgsql AS 'BEGIN RAISE ''bad''; END';
		SELECT outbox.subscribe('$envelope', 'failing', 'fail', subject => '$envelope.customer.>', max_attempts => 1)});

	# Together the bodies are larger than one request of a scan, and each payload imitates the other's attributes.
	$sql->(qq{
		SELECT outbox.enqueue('customer', id, other, event_id => CASE WHEN n > 2 THEN gen_random_uuid() END,
			payload => jsonb_build_object('of', left(id, 3), 'subject', other, 'pad', repeat('x', 700000)))
		FROM (VALUES ('$ann', 'bob'), ('bob', '$ann')) v (id, other), generate_series(1, 4) n});
	wait_published($node, $envelope) or die 'not published';
	wait_for_query($node, $envelope, 'SELECT count(*) = 8 FROM outbox.parked_messages') or die 'not parked';
	purge_all($node, $envelope);
	$nats->tool('publish', "$envelope.stranger", '');
	$set->("subject_template = '$envelope.{aggregate_type}.{aggregate_id}.{event_type}'");

	my $result = $sql->("SELECT erased, remaining FROM outbox.erase('customer', '$ann') WHERE place ~ 'stream|parked'");
	my %stored;

	$stored{$_}++ foreach map { $_->{payload} =~ /"of": "(\w+)"/ } $nats->dump($envelope);
	is($result, $envelope eq 'bare' ? "0|\n0|" : "4|0\n4|0", "$envelope: the result for stream and parked messages");
	is_deeply(\%stored, { bob => 4, $envelope eq 'bare' ? (ann => 4) : () }, '... and what the stream has');
}

check_no_crash($node);
done_testing();
