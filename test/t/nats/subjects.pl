# {event_path} makes a valid subject of every event type, which consumers can filter by its parts.
# A filter that ignores the encoding of subjects gets a warning with the filter that matches.

use strict;
use warnings;

use OutboxHistory;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'jit = off');
$node->safe_psql($db, q{
	CREATE ROLE app LOGIN; SELECT outbox.grant_operator('app'), outbox.grant_consumer('app');
	CREATE FUNCTION public.handle(outbox.message) RETURNS void LANGUAGE sql AS ''});

# Returns what pause(), subscribe() and replay() advise instead of a filter; "-" stands for no warning.
sub advice
{
	my ($filter) = @_;
	my $script = join('', map { "BEGIN; SELECT $_; ROLLBACK;\n\\warn next\n" } "outbox.pause(subject => '$filter')",
		"outbox.subscribe('OUTBOX', 'app', 'public.handle', subject => '$filter')", "outbox.replay(subject => '$filter')");
	my ($code, undef, $err) = $node->psql($db, "SET ROLE app; SET client_encoding = UTF8;\n$script");

	return $code != 0 ? $err : join(' ', map { /WARNING: .*Use the filter "([^"]+)"/s ? $1 : '-' } $err =~ /(.*?)^next$/msg);
}

sub advises
{
	my ($filter, $expected) = @_;

	return is(advice($filter), "$expected $expected $expected", "$filter: $expected");
}

# ---------------------------------------------------------- the default template

advises('outbox.order.*.order.placed', 'outbox.order.*.order%2Eplaced');
advises('outbox.order.*.order.*', 'outbox.order.*.*');
advises('*.*.*.order%2eplaced', '*.*.*.order%2Eplaced');
advises("outbox.user.M\xc3\xbcller:1.>", 'outbox.user.M%C3%BCller%3A1.>');
advises($_, '-') foreach qw(outbox.order.*.order%2Eplaced outbox.order.> > billing.a.b.c.d:e);

$node->safe_psql($db, q{
	SELECT outbox.enqueue('shop.user', 'ann@example.com', 'user.joined', '1');
	SELECT outbox.enqueue('order', '1', 'own', '1', subject => 'outbox.own.a.b.c.d')});
ok(wait_published($node, $db, 2), 'events are published');
advises('outbox.shop.user.>', 'outbox.shop%2Euser.>');
advises('outbox.*.ann@example.com.*', 'outbox.*.ann%40example%2Ecom.*');
advises('outbox.shop.user.*.user.joined', 'outbox.shop%2Euser.*.user%2Ejoined');
advises('outbox.own.a.b.c.*', '-');
is(dry_run($node, $db, q{subject => 'outbox.shop%2Euser.*.user%2Ejoined'}), 1, 'the advice matches');

# ------------------------------------------------------------------ {event_path}

my $relay = wait_relay($node, $db);
$node->safe_psql($db, q{ALTER DATABASE postgres SET outbox.subject_template = 'outbox.{aggregate_type}.{event_path}'});
ok(wait_new_relay($node, $db, $relay), 'the relay takes the new template');

my @types = ('order.placed', 'order.line.added', '.', '.a..b.', 'order.*', '>', 'a b. ', '.' x 255, join('.', ('a') x 128));
$node->safe_psql($db, join('', map { "SELECT outbox.enqueue('p', '1', '$_', '1');" } @types));
ok(wait_published($node, $db, 2 + @types), 'events of every type are published');
is_deeply([ map { $_->{subject} =~ s/^outbox\.p\.//r =~ s/%(..)/chr hex $1/ger } $nats->dump('OUTBOX', 'outbox.p.>') ], \@types, 'each subject decodes to its type');
is_deeply([ map { $_->{subject} } $nats->dump('OUTBOX', 'outbox.p.order.*') ], [qw(outbox.p.order.placed outbox.p.order.%2A)], 'NATS filters by parts of the type');
is(dry_run($node, $db, q{subject => 'outbox.*.order.>'}), 3, 'and so does a replay');
advises('outbox.p.order%2Eplaced', 'outbox.p.order.placed');
advises('outbox.p.a:b.*.>', 'outbox.p.a%3Ab.*.>');
advises('outbox.q.%2Ea.%2Eb%2E', '-');

check_no_crash($node);
done_testing();
