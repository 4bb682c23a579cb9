# A request takes effect once, whatever happens to the sidecar or the source before its outcome is recorded.

use strict;
use warnings;

use OutboxBridge;
use OutboxProxy;
use OutboxRequests;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source', allows_streaming => 1, extra => "listen_addresses = '127.0.0.1'");
my $address = OutboxProxy->start(target => $source->port);
my ($first, $second, $third) =
  map { new_cluster($_, nats => $nats, extra => 'outbox.max_payload = 100000') } qw(first second third);

sub connect_to_source
{
	return $_[0]->safe_psql('postgres',
		sprintf(q{SELECT outbox.bridge('host=127.0.0.1 port=%d dbname=shop user=sidecar', '1 day')}, $address->port));
}

sub wait_active { return wait_bridge($_[0], 'postgres', q{state = 'active'}) }
sub dead_letters { return on_call(q{SELECT string_agg(aggregate_id, ' ' ORDER BY position) FROM outbox.dead_letters}) }
sub published { return join(' ', map { attribute($_, 'subject') } $nats->dump('OUTBOX')) }

# Returns the request's id when this sidecar has carried it out, but has failed to report that.
sub carried_out_unreported
{
	my ($sidecar, $call) = @_;

	refuse_outcomes();
	my $id = ask($call);
	wait_bridge($sidecar, 'postgres', q{last_error ~ 'no report'});
	return $id;
}

use_source($source);
connect_to_source($first);

# Each call with max_events takes the next of these, so a repetition would show.
source_sql($source, 'app',
	q{SELECT outbox.enqueue_text('order', i::text, 'large', repeat('x', 200000)) FROM generate_series(1, 8) i});
wait_on_call('SELECT count(*) = 8 FROM outbox.dead_letters');

my $one_discard = q{discard('unwanted', event_type => 'large', max_events => 1)};
my $id = carried_out_unreported($first, $one_discard);

$first->stop('immediate');
accept_outcomes();
$first->start;
is(outcome_of($id), 'done|1|', 'after a crash, the sidecar reports what it has done');
wait_finished($source, 7);
is(dead_letters(), '2 3 4 5 6 7 8', 'and does not do it again');

$id = carried_out_unreported($first, 'redrive(max_events => 1)');
$first->stop('immediate');
accept_outcomes();
end_lease($source);
connect_to_source($second);
is(outcome_of($id), 'done|1|', 'an empty sidecar carries out what its predecessor has not reported');
wait_finished($source, 6);
is(dead_letters() . ', ' . published(), '3 4 5 6 7 8, 2', 'on the same dead letter');

$second->stop;
$first->start;
wait_active($first);
is(outcome('resume()'), 'done|false|', 'the predecessor returns');
is(dead_letters() . ', ' . published(), '3 4 5 6 7 8, 2', 'and repeats nothing');

# ------------------------------------------- a pause that another sidecar has ended

$id = carried_out_unreported($first, 'pause()');
$first->stop('immediate');
accept_outcomes();
end_lease($source);
$second->start;
is(outcome_of($id) . outcome('resume()'), 'done|true|done|true|', 'a successor pauses and resumes');
$second->stop;
$first->start;
wait_active($first);
put($source, 'live', 'small');
ok(wait_finished($source, 6), 'the pause does not come back with the sidecar that had it first');
is(on_call('SELECT count(*) FROM outbox.pauses'), 0, 'and is not saved');

# ------------------------------------------------- a redrive that has not been sent

outcome(q{pause(U&'caf\00e9')});
source_sql($source, 'app', q{SELECT outbox.enqueue_text('slow', 'slow', 'slow', repeat('x', 200000))});
wait_on_call(q{SELECT count(*) = 1 FROM outbox.dead_letters WHERE aggregate_type = 'slow'});
outcome(q{pause('slow')});
is(outcome(q{redrive(aggregate_type => 'slow')}), 'done|1|', 'an event that the sidecar has refused is redriven');
$first->stop;
$second->start;
wait_on_call(q{SELECT count(*) = 2 FROM outbox.health() WHERE reason = 'paused'});
on_call(on_call(q{SELECT remedy FROM outbox.health() WHERE reason = 'paused'}));
wait_finished($source, 6);
like(published(), qr/slow$/, 'its successor publishes it');
is(on_call('SELECT count(*) FROM outbox.pauses'), 0, 'the remedy ends a pause whose name is not ASCII');
$second->stop;
$first->start;
wait_active($first);

# ------------------------------------------------------ a failover of the source

$first->stop;
$id = ask($one_discard);
$source->backup('base');
my $standby = OutboxCluster->new('standby');
$standby->init_from_backup($source, 'base', has_streaming => 1);
$standby->append_conf('postgresql.conf', "listen_addresses = '127.0.0.1'\nprimary_conninfo = ''");
$standby->start;
$first->start;
is(outcome_of($id), 'done|1|', 'a standby has a request, but not its outcome');
wait_finished($source, 5);
$source->stop('immediate');
$standby->promote;
$source = $standby;
use_source($source);
$address->target($source->port);
is(outcome_of($id), 'done|1|', 'after the failover, the request ends there too');
wait_finished($source, 5);
is(dead_letters(), '4 5 6 7 8', 'and has discarded one event in all');

on_call(finding('source_rewound') =~ /(SELECT outbox\.forget_bridge_alarm\(\);)/);
ok(wait_on_call(q{SELECT count(*) = 0 FROM outbox.health() WHERE reason = 'source_rewound'}),
	'the remedy for the alarm works on the source');

# -------------------------------------------------------------------------- copies

$first->stop;
my $finished = on_call('SELECT count(*) FROM outbox.requests');
ask($one_discard);
$source->safe_psql('postgres', 'CREATE DATABASE copy TEMPLATE shop OWNER owner');
source_sql($source, 'owner', 'SELECT outbox.source_detach()', 'copy');
is(source_sql($source, 'owner', 'SELECT count(*), min(state), max(state) FROM outbox.requests', 'copy'),
	"$finished|done|done", 'a detached copy has only the finished requests');
$third->safe_psql('postgres',
	sprintf(q{SELECT outbox.bridge('%s', '1 day')}, source_conninfo($source, 'sidecar', 'copy')));
source_sql($source, 'on_call', 'SET client_min_messages = warning; SELECT outbox.redrive(max_events => 0)', 'copy');
wait_for_query($source, 'copy', q{SELECT bool_and(state = 'done') FROM outbox.requests});
is($third->safe_psql('postgres', 'SELECT count(*) FROM outbox.dead_letters'), 5, 'and its sidecar repeats none');

done_testing();
