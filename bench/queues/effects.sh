# shellcheck shell=bash disable=SC2154,SC2034
# From an event to its effect, through a queue or through examples/node/consumer.js.
#
# All of it runs in the database that libpq's variables name, and uses nothing that is peculiar to the extension. So
# that database may have the kit instead, if a sidecar publishes its events and fills its queues. Its server needs
# track_commit_timestamp.

# shellcheck source=bench/queues/sites.sh
. "$WORK/src/bench/queues/sites.sh"

AGGREGATES=$(pick 1000 6000 10000)
CONCURRENCY=8
BATCH=500
long_backlog=$(pick 4000 20000 100000)
LIBRARY=$WORK/src/clients/typescript
QUEUES=$LIBRARY/bench
RELEASED_LIBRARY=$QUEUES/node_modules/pg-outbox-client-released
EXAMPLE=$WORK/src/examples/node
runs=0
# These are for figures that are far from their targets, or have none.
few_rounds=$(((rounds + 1) / 2))

# The sections of a run share what this installs.
install_handlers() {
	local folder options=(--ignore-scripts --no-audit --no-fund --loglevel=error)
	install_release
	[ ! -d "$RELEASED_LIBRARY" ] || return 0
	need nodejs node
	need npm npm
	install_missing
	node -e 'const [major, minor] = process.versions.node.split(".").map(Number)
		process.exit(major > 22 || (major === 22 && minor >= 18) ? 0 : 1)' ||
		die "section $section needs Node.js 22.18 or newer in the PATH"
	for folder in "$QUEUES" "$EXAMPLE" "$LIBRARY"; do
		quietly npm --prefix "$folder" ci "${options[@]}"
	done
	quietly env -C "$LIBRARY" npm pack
	quietly npm --prefix "$QUEUES" install --no-save "${options[@]}" "$LIBRARY"/pg-outbox-client-*.tgz
	# The release's library is compiled inside this tree's, whose packages it needs.
	cp -r "$WORK/before/src/clients/typescript" "$LIBRARY/released"
	quietly "$LIBRARY/node_modules/.bin/tsc" --project "$LIBRARY/released" --noCheck
	mv "$LIBRARY/released" "$RELEASED_LIBRARY"
}

# create_effects [STATEMENTS]: the statements replace enqueue(), and must set event_id.
#
# The example passes an event's "total" to add_revenue(). So that field has the event's number, and the function
# records it. The other handlers call the same function, and the example runs unchanged.
# shellcheck disable=SC2120
create_effects() {
	local enqueue="event_id := outbox.enqueue(aggregate_type, aggregate::text, 'placed', payload)"
	sql <<-SQL
		CREATE SEQUENCE event_number;
		CREATE TABLE events (n integer, event_id uuid, aggregate integer, payload jsonb);
		CREATE TABLE effects (n integer, at timestamptz DEFAULT clock_timestamp());
		CREATE FUNCTION send(aggregate_type text, aggregates integer, first_aggregate integer DEFAULT 0)
		RETURNS void LANGUAGE plpgsql AS \$\$
		DECLARE
			n integer := nextval('event_number');
			aggregate integer := first_aggregate + n % aggregates;
			payload jsonb := jsonb_set('$JSON_PAYLOAD', '{total}', to_jsonb(n));
			event_id uuid;
		BEGIN
			${1:-$enqueue};
			INSERT INTO events VALUES (n, event_id, aggregate, payload);
		END \$\$;
	SQL
	set_handler_wait 0
}

# set_handler_wait MILLISECONDS
set_handler_wait() {
	local pause=
	[ "$1" = 0 ] || pause="PERFORM pg_sleep($1 / 1000.0);"
	sql -c "CREATE OR REPLACE FUNCTION add_revenue(consumer text, amount numeric) RETURNS void LANGUAGE plpgsql
		AS 'BEGIN $pause INSERT INTO effects VALUES (amount); END'"
}

forget_events() {
	"$natstool" purge OUTBOX >/dev/null
	sql -c 'TRUNCATE events'
}

# The type "short" has a stream of its own, and all others share one.
stream_of() { if [ "$1" = short ]; then echo SHORT; else echo OUTBOX; fi; }

count_messages() { value_of messages "$("$natstool" info "$(stream_of "$1")")"; }

# send_events TYPE COUNT AGGREGATES [FIRST_AGGREGATE]: returns when the stream has them.
send_events() {
	local end=$((SECONDS + 600)) expected=$(($(count_messages "$1") + $2))
	sql <<-SQL
		DO \$\$
		BEGIN
			FOR sent IN 0 .. $2 - 1 BY 1000 LOOP
				PERFORM send('$1', $3, ${4:-0}) FROM generate_series(1, least(1000, $2 - sent));
				COMMIT;
			END LOOP;
		END \$\$;
		VACUUM ANALYZE events;
	SQL
	until [ "$(count_messages "$1")" = "$expected" ]; do
		[ "$SECONDS" -lt "$end" ] || die 'the stream does not fill'
		sleep 0.1
	done
}

# A queue stores all that its stream has, so each contestant must handle a whole backlog. Handlers of single messages
# get the type "short", and batches the longer backlog of the type "order".
send_both_backlogs() {
	empty_stream SHORT 'short.>'
	sql -o /dev/null -c "SELECT outbox.route('short', 'SHORT')"
	send_events short "$short_backlog" $((short_backlog / 2))
	send_events order "$long_backlog" "$AGGREGATES"
}

# Leaves nothing that could be vacuumed or filled in the turn of another site.
end_run() {
	sql -o /dev/null -c 'SET client_min_messages = warning' \
		-c 'SELECT outbox.unsubscribe(stream, durable, forget => true) FROM outbox.subscriptions' \
		-c 'TRUNCATE effects, outbox.inbox, outbox.queued_message'
}

# Each run starts with empty tables, and has a new consumer with the name $durable.
begin_run() {
	durable=run$((++runs))
	end_run
	sql -c CHECKPOINT
}

# subscribe STREAM SUBJECT: creates the queue of this run, or changes its subject. An empty one means all messages.
subscribe() {
	sql -o /dev/null -c 'SET client_min_messages = warning' \
		-c "SELECT outbox.subscribe_queue('$1', '$durable', subject => '$2')"
}

# fill_from_stream TYPE MESSAGES: creates the queue of this run, and waits until it has all messages of that type.
fill_from_stream() {
	subscribe "$(stream_of "$1")" ''
	wait_for 120 "SELECT count(*) = $2 FROM outbox.queued_message" || die 'the queue does not fill'
}

# record_rate FIGURE SKIPPED COUNTED: the rate of so many effects, after the skipped ones.
record_rate() {
	record "$1" "$(sql -c "SELECT round((count(*) - 1) / extract(epoch FROM max(at) - min(at)))
		FROM (SELECT at FROM effects ORDER BY at LIMIT $3 OFFSET $2) e")"
}

# start_consumer KIND SIZE [VERSION]: leaves the process id in $consumer. The kinds are:
#
#   queue, released   handlers of single messages, with the library of this tree or of the release; SIZE at once
#   batches           a handler for batches of that size
#   direct            the direct consumer with batches of that size, which reads the type "order"
#   graphile          graphile-worker, with SIZE jobs at once
start_consumer() {
	case $1 in
		direct)
			add_direct_consumer "$2"
			node "$EXAMPLE/consumer.js" "$durable" >/dev/null &
			;;
		graphile)
			quietly "$QUEUES/node_modules/.bin/graphile-worker" --schema-only
			node "$QUEUES/graphile.mjs" "$2" &
			;;
		*) node "$QUEUES/handlers.mjs" "$durable" "$@" & ;;
	esac
	consumer=$!
}

# The example takes the size of its batches from an existing consumer.
add_direct_consumer() {
	(cd "$EXAMPLE" && node --input-type=module) <<-JS
		import { jetstreamManager } from '@nats-io/jetstream'
		import { connect } from '@nats-io/transport-node'
		const nats = await connect({ servers: '$NATS_URL' })
		const manager = await jetstreamManager(nats)
		await manager.consumers.add('OUTBOX', {
			durable_name: '$durable', filter_subject: 'outbox.order.>', ack_policy: 'explicit', max_ack_pending: $1 })
		await nats.close()
	JS
}

# With SIGTERM, the example would first wait for its fetch to expire.
stop_consumer() {
	kill -KILL "$consumer" || die 'the consumer has ended by itself'
	wait "$consumer" 2>/dev/null || true
}

# One session does the polling, because starting psql again and again would take the CPU from the handlers.
wait_for_effects() {
	sql -c "SET statement_timeout = '2min'" \
		-c "DO 'BEGIN WHILE (SELECT count(*) FROM effects) < $1 LOOP COMMIT; PERFORM pg_sleep(0.2); END LOOP; END'"
}

# check_effects NAME: no event has two effects, and those of each aggregate are in order.
check_effects() {
	local wrong
	wrong=$(sql -c 'SELECT count(*) FILTER (WHERE n <= previous) FROM (
		SELECT n, lag(n) OVER (PARTITION BY aggregate ORDER BY at) AS previous FROM effects JOIN events USING (n)) e')
	[ "$wrong" = 0 ] || die "$1 has $wrong effects that are repeated or out of order"
}

# start_queue TYPE CONSUMER...: the queue gets the stream's messages only when its handler has had a first one.
# Otherwise it would be filled while the process starts, and its rate would leave that work out.
# It then has no filter, because nats-server 2.9 delivers a filtered backlog with thousands of subjects very slowly.
start_queue() {
	local stream
	stream=$(stream_of "$1")
	subscribe "$stream" "${stream,,}.nothing.>"
	start_consumer "${@:2}"
	sql -o /dev/null -c "SELECT outbox.put_message('$durable', 'first', '0', 'placed', '{\"total\": 0}')"
	wait_for_effects 1
	sql -c 'DELETE FROM effects'
	subscribe "$stream" ''
}

# from_nats FIGURE TYPE EFFECTS CONSUMER...: a new consumer begins with the backlog of that type in the stream.
# The rate counts from the first message that is stored or handled, to the last of so many effects.
from_nats() {
	begin_run
	if [ "$4" = direct ]; then start_consumer "${@:4}"; else start_queue "$2" "${@:4}"; fi
	wait_for_effects "$3"
	stop_consumer
	check_effects "$1"
	record "$1" "$(sql -c "
		SELECT round(($3 - 1) / extract(epoch FROM max(at) - least(min(at), (
			SELECT min(pg_xact_commit_timestamp(i.xmin)) FROM outbox.inbox i JOIN events USING (event_id)))))
		FROM (SELECT at FROM effects ORDER BY at LIMIT $3) e")"
	end_run
}
