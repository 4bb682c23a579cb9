# The recipe of docs/personal-data.md for a person leaves nothing of them in the database or the stream.

use strict;
use warnings;

use OutboxDocs;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
my ($recipe) = grep { $_->{text} =~ /DELETE FROM customers/ } blocks('docs/personal-data.md');

sub people_after
{
	my ($sql) = @_;

	$node->safe_psql('postgres', $sql);
	wait_published($node, 'postgres') or die 'not published';
	my $stream = join("\n", map { $_->{payload} } $nats->dump('OUTBOX'));
	my $tables = $node->safe_psql('postgres', 'TABLE outbox.events; TABLE customers; TABLE orders');
	return join(' ', (grep { $stream =~ /$_/i } qw(ann bob)), '/', grep { $tables =~ /$_/i } qw(ann bob));
}

is(people_after($recipe->{directives}[0][1]), 'ann bob / ann bob', 'the stream and the tables have two people');
is(people_after($recipe->{text}), 'bob / bob', 'the recipe removes one');
is(scalar(grep { $_->{subject} =~ /erased/ } $nats->dump('OUTBOX')), 2, 'and tells the consumers');

done_testing();
