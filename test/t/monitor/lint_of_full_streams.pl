# Before 2.10.5, nats-server can remove old messages from a full stream that should refuse new ones. lint() says so.

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxStreams;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => "jit = off\noutbox.stream_create = off");
my %severity = (9 => 'warning', 10 => 'info');
my $max_bytes = 1_000_000;

use_node($node);

sub finding
{
	my ($nats, $discard) = @_;

	# Each stream has a limit of its own, which shows when the relay has seen it.
	my $stream = 'S' . ++$max_bytes;

	make_stream($nats, $stream,
		subjects => ["$stream.>"], retention => 'workqueue', discard => $discard, max_bytes => 0 + $max_bytes);
	alter_system($node, "outbox.nats_url = '" . $nats->url . "'", "outbox.stream = '$stream'",
		"outbox.subject_template = '$stream.{aggregate_type}'");
	wait_for_query($node, 'postgres', "SELECT max_bytes = $max_bytes FROM outbox.stream_facts()") or die 'not seen';
	return sql(q{SELECT severity FROM outbox.lint() WHERE remedy ~ '2\.10\.5'});
}

foreach my $program (undef, grep { $_ } @ENV{qw(NATS_SERVER_2_10 NEWER_NATS_SERVER)})
{
	my $nats = OutboxNats->start(program => $program);
	my $minor = $nats->minor_version;

	is(finding($nats, 'new'), $severity{$minor} // '', "2.$minor: a stream that should refuse new messages");
	is(finding($nats, 'old'), '', "2.$minor: no finding for one that should remove old ones");
}

check_no_crash($node);
done_testing();
