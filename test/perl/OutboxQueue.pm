# OutboxQueue.pm
#
# What the tests of queues share: the role "app", its queue "billing" on the stream OUTBOX, and the table "effects".
# A message is named "AGGREGATE/EVENT TYPE", such as "a/1".
#
# A file that starts its server with queue_server() runs in both editions: kit_NAME.pl calls run_with_kit('NAME.pl').

package OutboxQueue;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use FindBin;
use OutboxSource;
use OutboxSql;
use OutboxTest;
use Test::More;

our @EXPORT = qw(prepare_queue new_queue app app_session put enqueue stored id_of receive take give_back snooze
  drain effects is_waiting flood sql error_of run_with_kit with_kit queue_server relay_node check_library_calls);

my ($node, $db, $with_kit, $relay_node);

sub run_with_kit
{
	my ($file) = @_;

	$with_kit = 1;
	do "$FindBin::Bin/$file" or croak $@ || "could not run $file: $!";
	return;
}

sub with_kit { return $with_kit }

# The server that talks to NATS: the sidecar, or with the extension the only one.
sub relay_node { return $relay_node }

# Takes the options of new_cluster(), and returns a server with queues in its database "postgres". With the kit, that
# is a source without the library, whose owner is no superuser. It has a sidecar if "nats" is given.
sub queue_server
{
	my %opt = @_;

	return $relay_node = new_cluster('main', %opt) if !$with_kit;

	my $source = new_source('source', kit => 0, allows_streaming => $opt{allows_streaming},
		extra => ($opt{extra} // '') =~ s/^outbox\..*//mgr);

	$source->safe_psql('postgres', 'ALTER DATABASE postgres OWNER TO owner');
	run_kit($source, 'postgres');
	source_sql($source, 'owner', q{SELECT outbox.grant_bridge('sidecar')}, 'postgres');
	return $source if !$opt{nats};
	$relay_node = new_cluster('sidecar', %opt);
	$relay_node->safe_psql('postgres',
		"SELECT outbox.bridge('@{[ source_conninfo($source, 'sidecar', 'postgres') ]}')");
	return $source;
}

sub prepare_queue
{
	($node, $db) = @_;
	$db //= 'postgres';
	use_node($node, $db);
	sql(<<'SQL');
SELECT 'CREATE ROLE app' WHERE to_regrole('app') IS NULL \gexec
SELECT outbox.grant_consumer('app');
CREATE TABLE effects (n serial, name text);
CREATE FUNCTION id_of(name text) RETURNS uuid LANGUAGE sql RETURN md5(name)::uuid;
-- A handler's loop, which ends when nothing is due.
CREATE PROCEDURE drain(queue text) LANGUAGE plpgsql AS $$
DECLARE
	m outbox.message;
BEGIN
	LOOP
		SELECT * INTO m FROM outbox.receive(queue);
		EXIT WHEN NOT FOUND;
		COMMIT;
		PERFORM outbox.take(queue, m.event_id);
		INSERT INTO effects (name) VALUES (coalesce(m.aggregate_id || '/' || m.event_type, m.payload ->> 'name'));
		COMMIT;
	END LOOP;
END $$;
GRANT ALL ON effects, effects_n_seq TO app;
SQL
	return;
}

sub app { my ($query) = @_; return sql("SET ROLE app;\n$query") }

# Begins a case with an empty queue that has these options.
sub new_queue
{
	my ($options) = @_;

	sql(q{SELECT outbox.unsubscribe(stream, durable, forget => true) FROM outbox.subscriptions
		WHERE durable = 'billing'; TRUNCATE effects});
	app(q{SELECT outbox.subscribe_queue('OUTBOX', 'billing'} . ($options ? ", $options)" : ')'));
	return;
}

# An error does not end this session.
sub app_session
{
	my $session = $node->background_psql($db, on_error_stop => 0);

	$session->query_safe('SET ROLE app');
	return $session;
}

sub id_of { my ($name) = @_; return "id_of('$name')" }

sub _calls
{
	my ($format, @names) = @_;

	return join("\n", map { sprintf($format, split(m{/}), id_of($_)) } @names);
}

sub put
{
	my @names = @_;

	return app(_calls(q{SELECT outbox.put_message('billing', 'order', '%s', '%s', '{}', %s);}, @names));
}

# Publishes the events through the stream.
sub enqueue
{
	my @names = @_;

	sql(_calls(q{SELECT outbox.enqueue('order', '%s', '%s', '{}', event_id => %s);}, @names));
	wait_for_query($node, $db, q{SELECT bool_and(publish_state = 'published') FROM outbox.events})
	  or croak 'the events were not published';
	return;
}

# Waits until the queues have stored this many messages.
sub stored
{
	my ($count) = @_;

	return wait_for_query($node, $db, 'SELECT count(*) FROM outbox.queued_message', expected => $count);
}

# Gives the only queue this many more messages, much faster than put_message() can.
sub flood
{
	my ($server, $count) = @_;

	$server->safe_psql('postgres', qq{
		INSERT INTO outbox.queued_message
			(id, order_key, taken_at, stored_at, due_at, event_id, queue, subscription, message)
		SELECT -i, i, now(), now(), now(), gen_random_uuid(), m.queue, m.subscription, m.message
		FROM (SELECT * FROM outbox.queued_message LIMIT 1) m, generate_series(1, $count) i});
	return;
}

# Returns the names of the messages. One that is not at its first attempt has "#ATTEMPT" behind its name.
sub receive
{
	my ($lease) = @_;

	return app(
		q{SELECT string_agg(concat(aggregate_id, '/', event_type, '#' || nullif(attempt, 1)), ' ')
		  FROM outbox.receive('billing', 100, '} . ($lease // '1 hour') . q{')});
}

sub take { my ($name) = @_; return "SELECT outbox.take('billing', @{[ id_of($name) ]});" }

sub give_back
{
	my ($name, $attempt, $error, $after) = @_;

	return app("SELECT outbox.give_back('billing', @{[ id_of($name) ]}, $attempt, $error, @{[ $after // 'NULL' ]})");
}

sub snooze
{
	my ($name, $attempt, $wait) = @_;

	return app("SELECT outbox.snooze_message('billing', @{[ id_of($name) ]}, $attempt, '$wait')");
}

sub effects { return sql(q{SELECT string_agg(name, ' ' ORDER BY n) FROM effects}) }

# Handles all that is due, and returns the effects so far.
sub drain { app(q{CALL drain('billing')}); return effects() }

# Calls each function of a library once, as "app" and as this reader. The queue must have no message that is due.
sub check_library_calls
{
	my ($when, $reader) = @_;
	my $id = id_of('library/1');
	my $release = q{json_build_array(json_build_object('event_id', event_id, 'attempt', 1, 'outcome', 'release'))};

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	put('library/1');
	is(app(<<"SQL"), "t\n1\nlibrary\n7\n0", "$when: a consumer can make the calls of a library");
SELECT outbox.may_listen();
SELECT outbox.give_back_many('billing', ${release}::text) FROM outbox.receive('billing');
SELECT aggregate_id FROM outbox.receive('billing');
BEGIN;
SELECT FROM outbox.begin_attempt('billing', ARRAY[$id], 7) \\gset
SELECT attempt_key FROM outbox.running_attempts('{7}');
CLOSE outbox_seal;
COMMIT;
SELECT outbox.terminate_attempts('{7}');
SQL
	is(sql(<<"SQL"), 'listed', "$when: a reader can list its transaction's events");
BEGIN;
SELECT outbox.enqueue('order', 'listed', '1', '{}') \\gset
SET ROLE $reader;
SELECT aggregate_id FROM outbox.enqueued_events();
ROLLBACK;
SQL
	return;
}

# Waits until a statement that contains the text waits for a lock.
sub is_waiting
{
	my ($text) = @_;

	return wait_for_query($node, $db,
		"SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND strpos(query, '$text') > 0");
}

1;
