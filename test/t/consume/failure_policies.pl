# What operators can do with parked and waiting messages, and the order of bare events among them.
# failing_handlers.pl tests the policies themselves.

use strict;
use warnings;

use OutboxHealth;
use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
jit = off
outbox.retry_base_delay = 10ms
outbox.retry_max_delay = 100ms
CONF
use_node($node, $db);

sub alter { my ($arguments) = @_; return sql("SELECT outbox.alter_subscription('OUTBOX', 'd', $arguments)") }
sub retry { my ($id) = @_; return sql("SELECT outbox.retry_parked('OUTBOX', 'd', " . ($id // 'NULL') . ')') }
sub refuse { my @events = @_; return sql("WITH gone AS (DELETE FROM refused) INSERT INTO refused SELECT unnest('{" . join(',', @events) . "}'::text[])") }

# The event a1 has the type a1 and the aggregate a.
sub enqueue
{
	my @events = @_;

	return sql("SELECT count(outbox.enqueue('order', left(e, 1), e, '{}', subject => 'outbox.' || e)) FROM unnest('{" . join(',', @events) . "}'::text[]) e");
}

# Waits for these effects, in the order of each aggregate, and these parked messages.
sub shows
{
	my ($effects, $parked, $name) = @_;
	my $query = q{
		SELECT (SELECT string_agg(event, ' ' ORDER BY left(event, 1), n) FROM effects),
		       (SELECT string_agg(substr(subject, 8) || CASE WHEN retry THEN '?' ELSE '' END, ' ' ORDER BY stream_sequence) FROM outbox.parked_messages)};

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_for_query($node, $db, $query, expected => "$effects|$parked", timeout => 30), $name) || diag(sql($query));
}

sub begin_case
{
	my ($options, @refused) = @_;

	alter($options);
	sql('DELETE FROM effects');
	return refuse(@refused);
}

sql(q{
	CREATE TABLE effects (n serial, event text);
	CREATE TABLE refused (event text);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
	DECLARE
		listed text[] := ARRAY(TABLE refused);
	BEGIN
		INSERT INTO effects (event) VALUES (substr(m.subject, 8));
		IF 'end' = ANY (listed) AND m.event_type = 'a1' THEN
			PERFORM pg_terminate_backend(pg_backend_pid());
		ELSIF substr(m.subject, 8) = ANY (listed) THEN
			RAISE 'refused';
		END IF;
	END $$});
create_health_waits($node, $db);

my $subscribe = q{SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle', max_attempts => 2, batch_size => 10%s);};
is(error_of(sprintf($subscribe, ', ordered => false')), '', 'an unordered subscription gets no warning');
sql(sprintf($subscribe, ''));
refuse(qw(c1 e1));
enqueue(qw(c1 c2 d1));
shows('d1', 'c1 c2', 'by default, no message passes a parked one, also if the subscription was unordered at first');
enqueue('e1');
reason('warning', 'messages_parked',
	"order $_ waits for event " . sql("SELECT event_id FROM outbox.events WHERE event_type = '${_}1'"))
  foreach qw(c e);
refuse();
follow_remedy(remedy('messages_parked') =~ s/to give up.*//r);
shows('c1 c2 d1 e1', '', 'the remedy of health() frees the aggregates, in order');

alter(q{poison_policy => 'skip', ordered => false});
sql(sprintf($subscribe, ''));
is(sql('SELECT poison_policy FROM outbox.subscriptions'), 'skip', 'a policy that was asked for stays');
like(error_of(q{BEGIN; SELECT outbox.alter_subscription('OUTBOX', 'd', ordered => false, poison_policy => 'park')}),
	qr/WARNING: .*holds back no message/, 'whoever asks for park without an order is warned');

begin_case(q{poison_policy => 'park'}, qw(a1 a3));
enqueue(qw(a1 a2 b1));
shows('b1', 'a1 a2', 'park: the later message is parked too');
enqueue(qw(a3 a4 b2));
shows('b1 b2', 'a1 a2 a3 a4', '... and so are those that come then');
is(retry(q{(SELECT id FROM outbox.parked_messages WHERE event_type = 'a2')}), 4, 'one message is retried with its aggregate');
shows('b1 b2', 'a1 a2 a3 a4', '... and does not pass the one that still fails');
refuse('a3');
retry();
shows('a1 a2 b1 b2', 'a3 a4', 'a retry stops at the message that fails');
sql(q{SELECT outbox.discard_parked('OUTBOX', 'd', id) FROM outbox.parked_messages WHERE event_type = 'a3'});
retry();
enqueue('a5');
shows('a1 a2 a4 a5 b1 b2', '', 'the aggregate goes on when that one is discarded');

# The worker holds 64 messages in memory.
my @many = map { "a$_" } 2 .. 100;
begin_case(q{poison_policy => 'block'}, 'a1');
enqueue('a1', @many, 'b1');
shows('b1', '', 'block: the aggregate waits, nothing is parked, and others go on');
is(sql(q{SELECT string_agg(reason, ' ') FROM outbox.health() WHERE reason IN ('subscription_failing', 'messages_parked')}),
	'subscription_failing', 'health() says that the handler fails');
reason('warning', 'subscription_failing', 'event \S+ of aggregate order a');
is(sql('SELECT last_error FROM outbox.subscriptions'), 'refused', '... and the view says why');
is(sql(q{SELECT outbox.discard_parked('OUTBOX', 'd')}), 0, 'waiting messages are not discarded');
refuse('end');
shows('b1', 'a1', 'block: a message that keeps ending the worker is parked');
sql(q{SELECT outbox.discard_parked('OUTBOX', 'd')});
shows("@many b1", '', '... and its aggregate waits until it is discarded');

begin_case(q{poison_policy => 'skip', max_attempts => 100000}, 'a1');
enqueue('a1', @many, 'b1');
shows('b1', '', 'skip: other aggregates go on while a message with many followers is retried');
alter('max_attempts => 2');
shows("@many b1", 'a1', '... and its followers go on when it is parked');
alter(q{poison_policy => 'park'});
enqueue('a101');
shows("@many b1", 'a1 a101', 'a message that was parked before holds its aggregate under park');
sql(q{SELECT outbox.discard_parked('OUTBOX', 'd')});

begin_case(q{max_attempts => 100000}, 'a1');
enqueue(qw(a1 a2));
wait_for_query($node, $db, 'SELECT attempts > 4 FROM outbox.subscription_failure') or die 'nothing is retried';
alter(q{subject => 'outbox.a2'});
shows('a2', '', 'a new filter drops a message that keeps failing');

begin_case(q{subject => '', max_attempts => 1, poison_policy => 'block'}, 'a1');
enqueue(qw(a1 a2 a3 a4.x));
wait_for_query($node, $db, 'SELECT count(*) = 4 FROM outbox.parked_message') or die 'nothing waits';
like( error_of(q{
		BEGIN;
		SELECT outbox.subscribe('NEW', 'd', 'public.handle'), outbox.alter_subscription('NEW', 'd', inbox => 'OUTBOX/d');
		SELECT outbox.unsubscribe('OUTBOX', 'd')}), qr/shares its inbox/, 'a shared inbox relies on waiting messages');
like(error_of(q{SELECT outbox.unsubscribe('OUTBOX', 'd')}), qr/NOTICE.*kept.*\nHINT: .*can repeat effects/,
	'unsubscribe() keeps waiting messages, and names the price of removing them');
is(sql('SELECT DISTINCT h.state FROM outbox.parked_message, outbox.handled_by((message).event_id) h'),
	'waiting', '... which handled_by() shows');
is(sql(q{SELECT outbox.inbox_accept('OUTBOX/d', (message).event_id) FROM outbox.parked_message
	WHERE (message).event_type = 'a2'}), 't', '... which are new to other consumers of the inbox');
refuse();
sql(q{SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle', 'outbox.*', max_attempts => 2)});
shows('a1 a3', '', '... and the next subscription handles the rest that passes its filter');

begin_case(q{poison_policy => 'park'}, 'a1');
enqueue('a1');
shows('', 'a1', 'a message of a known aggregate is parked');
sql(q{ALTER SYSTEM SET outbox.envelope = 'bare'});
$node->restart;
enqueue(qw(a2 a3));
shows('', 'a1 a2 a3', 'bare events may belong to it, and are parked behind it');
sql('ALTER SYSTEM RESET outbox.envelope');
$node->restart;
enqueue('a4');
shows('', 'a1 a2 a3 a4', '... as is a later message of the aggregate');
refuse('a2');
retry();
shows('a1', 'a2 a3 a4', '... which does not pass a bare event that fails');
reason('warning', 'messages_parked', 'every aggregate waits for event');
refuse();
retry();
shows('a1 a2 a3 a4', '', '... and all are retried in order');

begin_case(q{poison_policy => 'skip'}, 'x1');
enqueue(qw(x1 y1));
shows('y1', 'x1', 'a parked message is in the way of unsubscribe()');
my $unsubscribe = q{SELECT outbox.unsubscribe('OUTBOX', 'd', forget => %s);};
my ($to_give_up) = error_of(sprintf($unsubscribe, 'false')) =~ /HINT: .*instead(.*)/;
sql($_) foreach remedy_statements($to_give_up);
sql(sprintf($unsubscribe, $to_give_up =~ /forget/ ? 'true' : 'false'));
sql(q{SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle');
	SELECT outbox.replay(event_type => 'y1', target_stream => 'OUTBOX')});
wait_for_query($node, $db, q{SELECT state = 'done' FROM outbox.replays});
enqueue('y2');
shows('y1 y2', '', 'whoever gives it up as the hint says still has the inbox, so a replay repeats nothing');
like(error_of(sprintf($unsubscribe, 'true')), qr/HINT: .*can repeat recent effects/, 'forgetting names its price');

# A sequential scan that the planner can't avoid costs so much then that JIT would compile the query at each call.
is($node->safe_psql('postgres', q{SELECT proname FROM pg_proc WHERE 'enable_seqscan=off' = ANY (proconfig) AND 'jit=off' <> ALL (proconfig)}),
	'', 'functions that turn sequential scans off also turn JIT off');

check_no_crash($node);
done_testing();
