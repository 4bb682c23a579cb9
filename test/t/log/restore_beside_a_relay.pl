# A relay starts as soon as a restore has created the extension. Whatever it sees before the rest has arrived,
# it writes no row that the dump is about to bring.

use strict;
use warnings;

use OutboxStreams;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, create_extension => 0,
	extra => $QUICK_RETRIES . "max_worker_processes = 20\n");
my $folder = PostgreSQL::Test::Utils::tempdir('dumps');

sub create_database
{
	my ($db, $stream) = @_;

	$node->safe_psql('postgres', "CREATE DATABASE $db; ALTER DATABASE $db SET outbox.stream = '$stream'");
	return;
}

# Returns once a new relay has looked at the stream.
sub restart_relay
{
	my ($db) = @_;

	$node->restart;
	wait_for_query($node, $db, "SELECT state = 'active' FROM outbox.status() WHERE database = '$db'")
	  or die "$db has no relay";
	return;
}

sub restores
{
	my ($db, $dump, @entries) = @_;

	unlink("$folder/list");
	append_to_file("$folder/list", join("\n", @entries, ''));
	return run_log([ 'pg_restore', '--exit-on-error', '-L', "$folder/list", '-d', $node->connstr($db), $dump ]);
}

foreach my $retention (qw(limits interest))
{
	my ($original, $copy, $dump) = ("original_$retention", "copy_$retention", "$folder/$retention");

	make_stream($nats, $retention, subjects => ["$retention.>"], retention => $retention);
	ask($nats, "CONSUMER.DURABLE.CREATE.$retention.reader",
		{ stream_name => $retention, config => { durable_name => 'reader', ack_policy => 'explicit' } });
	create_database($_, $retention) foreach $original, $copy;
	$node->safe_psql($original, "CREATE EXTENSION outbox;
		SELECT outbox.enqueue('order', '1', 'placed', '{}', subject => '$retention.order')");
	ok(wait_for_query($node, $original, 'SELECT sequence = 1 FROM outbox.stream_mark'), "$retention: there is a mark");
	system_or_bail('pg_dump', '-Fc', '-f', $dump, '-d', $node->connstr($original));

	# A parallel restore may bring the ledger before anything shows that the database is a copy.
	my $early = $retention eq 'limits' ? qr/ EXTENSION | SCHEMA |TABLE DATA outbox ledger_/ : qr/ EXTENSION | SCHEMA /;
	my @entries = split(/\n/, (run_command([ 'pg_restore', '-l', $dump ]))[0]);

	ok(restores($copy, $dump, grep { $_ =~ $early } @entries), "$retention: the restore begins");
	restart_relay($copy);
	ok(restores($copy, $dump, grep { $_ !~ $early } @entries), "$retention: and ends, although a relay has run");
	is($node->safe_psql($copy, 'SELECT sequence FROM outbox.stream_mark'), 1, "$retention: with the original's mark");
}

check_no_crash($node);
done_testing();
