# An outside relay that hangs in a transaction that has recorded something cannot
# be taken over. health() names its session, and its remedy lets others go on.

use strict;
use warnings;

use OutboxHealth;
use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.workers = 0\noutbox.retry_base_delay = 20ms\nlog_statement = none");
use_node($node, $db);

create_health_waits($node, $db);
sql(q{CREATE ROLE worker; SELECT outbox.grant_relay('worker')});

my %calls = (claim => 'SELECT count(*) FROM outbox.claim()', fail => q{SELECT outbox.fail(position, 'refused', 550) FROM outbox.claim()});

foreach my $call (sort keys %calls)
{
	my $session = $node->background_psql($db, on_error_stop => 0);
	my $pid = $session->query_safe("SET ROLE worker; SET application_name = 'mailer'; SELECT pg_backend_pid()");

	# A session that has claimed keeps its share until its process has ended, which is after psql has.
	wait_for_query($node, $db, 'SELECT count(pid) = 0 FROM outbox.status()') or die 'an earlier relay stays';

	# The published event lets claim() write a watermark.
	sql(qq{SELECT outbox.enqueue('mail', '$call', 'first', '{}')});
	sql('SELECT outbox.settle(array_agg(position)) FROM outbox.claim()');
	sql(qq{SELECT outbox.enqueue('mail', '$call', 'second', '{}')});
	ok(wait_for_query($node, $db, 'SELECT count(pid) = 0 FROM outbox.status()'), "$call: the earlier relay has gone");

	# The lease is short only from the last call on, so that it cannot run out earlier.
	$session->query_safe("BEGIN; $calls{$call}");
	alter_system($node, q{outbox.lease_ttl = '2s'});
	wait_until(30, sub { $session->query_safe('SHOW outbox.lease_ttl') eq '2s' }) or die 'the setting is not loaded';
	$session->query_safe('SELECT outbox.renew()');

	reason('critical', 'relay_frozen', "process $pid, mailer.*transaction");
	is(sql('SELECT state, slots FROM outbox.status()'), 'lease expired|64', "$call: status() does not call it active");
	remedy('relay_frozen', run => 1);
	$session->{run}->kill_kill;
	alter_system($node, q{outbox.lease_ttl = '60s'});
	ok(wait_for_query($node, $db, 'SELECT count(pid) = 0 FROM outbox.status()'), "$call: the remedy ends the session");
	is(sql('SELECT outbox.settle(array_agg(position)) FROM outbox.claim()'), 1, "$call: another one gets the event");
}

check_no_crash($node);
done_testing();
