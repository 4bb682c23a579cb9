# The relay creates a lost stream again, a subscription reads from it, and then an operator restores the backup.
# The subscription's position in the new stream says nothing about the backup, which has events that it has not handled.

use strict;
use warnings;

use OutboxLoss;
use OutboxRunbook;
use OutboxStreams qw(ask stored $QUICK_RETRIES);
use OutboxTest;
use OutboxVerify qw(server_programs);
use Test::More;

# The new stream ends before the subscription's old position, within the backup, or after its end.
my %new_events = (before => 1, within => 8, beyond => 30, no_consumers => 8, from_now => 1);
my @streams = sort keys %new_events;
my ($pause, $repair) = steps('The stream is restored from its backup');
my ($exclude) = steps("The stream's readers");
my $nats = OutboxNats->start(program => (server_programs())[-1]);
my $node = new_cluster('main', nats => $nats, extra => $QUICK_RETRIES . 'max_worker_processes = 24');

sub for_all { my ($call) = @_; return sql("SELECT outbox.$call FROM unnest('{@{[ join(',', @streams) ]}}'::text[]) s") }
sub await { my ($query) = @_; return wait_for_query($node, 'postgres', $query) || die "never true: $query" }

# Each subscription has seen all earlier messages once it has handled one more event.
sub catch_up
{
	my $ids = for_all(q{enqueue(s, 'last', 'placed', '{}')}) =~ tr/\n/,/r;

	return await("SELECT array_agg(event_id) @> '{$ids}' FROM handled");
}

watch_database($node, 'postgres');
create_roles();
sql(<<'SQL');
CREATE TABLE handled (stream text, event_id uuid);
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql
AS $$ INSERT INTO public.handled VALUES (split_part(m.subject, '.', 1), m.event_id) $$;
SQL
# Except for one, the new streams begin at sequence 1, as they do on a server before 2.12.
for_all(q{route(s, s, s || '.{aggregate_id}',
	stream_config => CASE WHEN s = 'beyond' THEN '{}'::jsonb ELSE '{"first_seq": 0}' END)});
events(5, 'from_now');
wait_until(60, sub { !grep { stored($nats, $_) < 0 } @streams }) or die 'a stream is not there';
for_all(q{subscribe(s, 'audit', 'public.handle', from_now => s = 'from_now')});
events(5, $_) foreach @streams;
catch_up();

my %expected = split(/[|\n]/, sql('SELECT stream, count(*) FROM handled GROUP BY 1'));

for_all(q{pause_subscription(s, 'audit')});
await(q{SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'outbox consumer'});
events(10, $_) foreach @streams;
ask($nats, 'CONSUMER.DELETE.no_consumers.audit');

my @backups = map { snapshot($nats, $_) } @streams;

wipe($nats);
events($new_events{$_}, $_) foreach @streams;
for_all(q{resume_subscription(s, 'audit')});
catch_up();

operate($pause);
wait_state($node, 'postgres', 'paused') or die 'the relay does not pause';
sql($exclude =~ s/OUTBOX/from_now/r);
ask($nats, "STREAM.DELETE.$_") foreach @streams;
is(join('', map { restore_snapshot($nats, $_) } @backups), '', 'the backups are restored');
operate($repair);
catch_up();
foreach my $stream (@streams)
{
	my $count = $expected{$stream} + 10 + $new_events{$stream} + 2;

	is(sql("SELECT count(*), count(DISTINCT event_id) FROM handled WHERE stream = '$stream'"),
		"$count|$count", "$stream: each event is handled once");
}

check_no_crash($node);
done_testing();
