# outbox.erase() leaves the other messages of a compressed stream readable, on each nats-server that compresses.
# Where it can't overwrite the deleted ones in the server's files, it says so.

use strict;
use warnings;

use OutboxStreams qw(make_stream);
use OutboxTest;
use Test::More;

my @programs = grep { $_ } @ENV{qw(NATS_SERVER_2_10 NEWER_NATS_SERVER)};
plan skip_all => 'no nats-server that compresses' if !@programs;

my $node = new_cluster('main', create_extension => 0, extra => 'jit = off');
my $databases = 0;

# The limit makes the stream's blocks small, and a block is compressed when it is full.
my %STREAM = (subjects => ['outbox.>'], max_bytes => 5_000_000);

sub files_with
{
	my ($nats, $text) = @_;

	return scalar grep { index(PostgreSQL::Test::Utils::slurp_file($_), $text) >= 0 }
	  glob($nats->store_dir . '/jetstream/*/streams/OUTBOX/msgs/*.blk');
}

sub try_erasure
{
	my ($program, $written_as, $erased_as) = @_;
	my $nats = OutboxNats->start(program => $program);
	my $name = sprintf('2.%d, %s and then %s', $nats->minor_version, $written_as, $erased_as);
	my $db = 'shop' . ++$databases;

	make_stream($nats, 'OUTBOX', %STREAM, compression => $written_as);
	$node->safe_psql('postgres', "CREATE DATABASE $db; ALTER DATABASE $db SET outbox.nats_url = '@{[ $nats->url ]}'");
	$node->safe_psql(
		$db, q{CREATE EXTENSION outbox;
		SELECT count(outbox.enqueue_text('customer', i::text, 'changed', md5(i::text) || repeat(' and so on', 900)))
		FROM generate_series(1, 500) i});
	wait_published($node, $db) or die 'not published';
	wait_until(30, sub { files_with($nats, "cmp\x01") }) or die 'no block is compressed' if $written_as eq 's2';
	make_stream($nats, 'OUTBOX', %STREAM, compression => $erased_as, verb => 'UPDATE');

	my $result = $node->safe_psql($db, q{SELECT * FROM outbox.erase('customer', '20') WHERE place ~ 'stream|NATS'});

	$nats->stop;
	$nats->restart;
	is_deeply([ sort { $a <=> $b } map { $_->{headers}{'ce-subject'} } $nats->dump('OUTBOX') ], [ 1 .. 19, 21 .. 500 ],
		"$name: all other messages can be read");
	if ($nats->minor_version == 10)
	{
		like($result, qr/^stream OUTBOX\|1\|0\|\nNATS files\|0\|\|.*bytes.*OUTBOX$/, '... and the bytes are reported');
	}
	else
	{
		is($result . files_with($nats, $node->safe_psql($db, q{SELECT md5('20')})), 'stream OUTBOX|1|0|0',
			'... and the bytes are overwritten');
	}
	$node->safe_psql('postgres', "DROP DATABASE $db");
	$nats->stop;
	return;
}

foreach my $program (@programs)
{
	try_erasure($program, @$_) foreach [qw(s2 s2)], [qw(s2 none)], [qw(none none)];
}

check_no_crash($node);
done_testing();
