# shellcheck shell=bash disable=SC2154,SC2034
# A subscription with default options and a handler that inserts one row. It is compared with
# bench/peers/consumer.mjs, with the same work from SQL alone, and with itself under harder conditions.
# Rates and latencies are taken from the commit times of the rows, in the same way for all.

LIVE_RATE=500

prepare_consumers() {
	sql <<-'SQL'
		CREATE TABLE effects (event_id uuid, aggregate_id text, payload jsonb);
		CREATE TABLE messages (n bigint PRIMARY KEY, m outbox.message);
		CREATE TABLE sent (event_id uuid);
		CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
		BEGIN
			INSERT INTO effects VALUES (m.event_id, m.aggregate_id, m.payload);
		END $$;
		-- With 1000 in place of 999, the same few aggregates would fail again and again.
		CREATE FUNCTION fail_some(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
		BEGIN
			INSERT INTO effects VALUES (m.event_id, m.aggregate_id, m.payload);
			IF m.stream_sequence % 999 = 550 THEN
				RAISE 'a bad message';
			END IF;
		END $$;
		CREATE FUNCTION keep(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO messages VALUES (m.stream_sequence, m)';
		CREATE FUNCTION own_cpu_us() RETURNS numeric LANGUAGE sql
		RETURN (SELECT (f[14]::numeric + f[15]::numeric) * 10000 FROM string_to_array(pg_read_file('/proc/self/stat'), ' ') f);
	SQL
}

# fill_stream STREAM EVENTS: the aggregate type has the stream's name.
fill_stream() {
	sql >/dev/null <<-SQL
		SELECT outbox.route('$1', '$1', '$1.{aggregate_id}.{event_type}');
		DO \$\$
		BEGIN
			FOR n IN 0 .. $2 - 1 BY 5000 LOOP
				PERFORM outbox.enqueue('$1', (i % 10000)::text, 'placed', '$JSON_PAYLOAD') FROM generate_series(n, least(n + 5000, $2) - 1) i;
				COMMIT;
			END LOOP;
		END \$\$;
	SQL
	wait_for 600 "SELECT $(status 'sum(published)') = $((published += $2))" || die "stream $1 does not fill"
}

# Every run is a new consumer, with the name $durable.
begin_run() {
	durable=run$((++runs))
	sql -c 'TRUNCATE effects, sent' -c CHECKPOINT
	[ "$PGDATABASE" = filled ] || sql -c 'TRUNCATE outbox.inbox'
}

# subscribe STREAM HANDLER: leaves the worker's process id in $worker.
subscribe() {
	begin_run
	sql -c "SELECT outbox.subscribe('$1', '$durable', '$2')" >/dev/null
	wait_for 30 "SELECT state = 'active' FROM outbox.subscriptions" || die 'the subscription does not start'
	worker=$(sql -c 'SELECT pid FROM outbox.subscriptions')
}

# One session does the polling, because starting psql again and again would take the CPU from the worker.
wait_until_handled() {
	sql -c "SET statement_timeout = '10min'" -c "DO \$\$ BEGIN
		WHILE (SELECT sum(applied) FROM outbox.subscription_states() JOIN outbox.subscription USING (id)) < $1 LOOP COMMIT; PERFORM pg_sleep(0.1); END LOOP; END \$\$"
}

unsubscribe() {
	sql -c 'SET client_min_messages = warning' \
		-c 'SELECT outbox.unsubscribe(stream, durable, forget => failures > 0) FROM outbox.subscriptions' >/dev/null
}

# record_rate NAME ROWS
record_rate() {
	[ "$(sql -c 'SELECT count(DISTINCT event_id) = count(*), count(*) FROM effects')" = "t|$2" ] || die "$1: not every event has one effect"
	record "$1" "$(sql -c 'SELECT round(count(*) / extract(epoch FROM max(at) - min(at))) FROM effects, pg_xact_commit_timestamp(xmin) at')"
}

# by_subscription NAME STREAM MESSAGES HANDLER
by_subscription() {
	subscribe "$2" "$4"
	watch_memory "$worker" "$WORK/memory" &
	wait_until_handled "$3"
	record "$1_cpu" "$(divide "$(cpu_us "$worker")" "$3" 1)"
	unsubscribe
	wait $!
	record "$1_memory" "$(divide "$(cat "$WORK/memory")" 1024 1)"
	record_rate "$1" "$3"
}

# The counter of handled messages goes on across a rewind.
by_rebuild() {
	subscribe small handle
	wait_until_handled "$events"
	record_rate first_pass "$events"
	sql -c CHECKPOINT -c "SELECT outbox.rewind_subscription('small', '$durable'); TRUNCATE effects" >/dev/null
	wait_until_handled $((2 * events))
	unsubscribe
	record_rate rebuild "$events"
}

with_filled_inbox() { PGDATABASE=filled by_subscription filled small "$events" handle; }

node_consumer() { node "$WORK/src/bench/peers/consumer.mjs" "$1" "$durable" "$2" "$3"; }

by_node() {
	begin_run
	node_consumer small 100 "$events"
	record_rate node "$events"
}

by_sql() {
	begin_run
	record sql_cpu "$(
		sql <<-SQL
			SELECT own_cpu_us() AS before \gset
			DO \$\$
			DECLARE
				batch outbox.message[];
				ids uuid[];
			BEGIN
				FOR low IN 1 .. $events BY 100 LOOP
					SELECT array_agg(m), array_agg((m).event_id) INTO batch, ids FROM messages WHERE n BETWEEN low AND low + 99;
					PERFORM handle(b.m) FROM (SELECT unnest(batch) m, unnest(outbox.inbox_accept_many('$durable', ids)) is_new) b WHERE b.is_new;
					COMMIT;
				END LOOP;
			END \$\$;
			SELECT round((own_cpu_us() - :before) / $events, 1);
		SQL
	)"
}

# live subscription|node: one event in a transaction. The first second is not counted.
live() {
	local count=$((LIVE_RATE * live_seconds))
	"$natstool" purge live >/dev/null
	if [ "$1" = node ]; then
		begin_run
		node_consumer live 1 $((count + 1)) &
	else
		subscribe live handle
	fi
	run_pgbench "$WORK/live.sql" 1 -t 1
	wait_for 30 'SELECT EXISTS (SELECT FROM effects)' || die "$1 does not start"
	run_pgbench "$WORK/live.sql" 1 -R "$LIVE_RATE" -t "$count"
	if [ "$1" = node ]; then wait $!; else wait_until_handled $((count + 1)); fi
	unsubscribe
	record "$1_p50" "$(sql -c "SELECT round(1000 * extract(epoch FROM percentile_disc(0.5) WITHIN GROUP (
		ORDER BY pg_xact_commit_timestamp(e.xmin) - pg_xact_commit_timestamp(s.xmin))), 3)
		FROM (SELECT xmin, event_id FROM sent ORDER BY ctid OFFSET $LIVE_RATE) s JOIN effects e USING (event_id)")"
}

subscribe_round() {
	in_turns by_node "by_subscription ours small $events handle" by_sql "by_subscription failing small $good_events fail_some" \
		by_rebuild with_filled_inbox "by_subscription large large $((10 * events)) handle"
	in_turns 'live subscription' 'live node'
}

prepare_subscribe() {
	quietly npm --prefix "$WORK/src/bench/peers" ci --ignore-scripts --no-audit --no-fund --loglevel=error
	printf '%s\n' '\set aggregate random(1, 10000)' \
		"INSERT INTO sent VALUES (outbox.enqueue('live', :aggregate::text, 'placed', :payload::jsonb))" >"$WORK/live.sql"
	fresh_postgres 'track_commit_timestamp = on' 'max_worker_processes = 16'
	new_database filled
	prepare_consumers
	# The ids rise with time, like those of enqueue().
	sql -c "INSERT INTO outbox.inbox (consumer, event_id) SELECT 'run', (lpad(to_hex(i), 12, '0') || left(md5(i::text), 20))::uuid
		FROM generate_series(1, $inbox_rows) i" -c 'VACUUM ANALYZE outbox.inbox'
	new_database postgres
	prepare_consumers
	fill_stream small "$events"
	fill_stream large $((10 * events))
	fill_stream live 1
	subscribe small keep
	wait_until_handled "$events"
	unsubscribe
	# The later messages of a failing one's aggregate wait until it is parked, which is after the run has ended.
	good_events=$(sql -c 'SELECT count(*) FILTER (WHERE is_good)
		FROM (SELECT bool_and(n % 999 <> 550) OVER (PARTITION BY (m).aggregate_id ORDER BY n) AS is_good FROM messages) g')
	sql -c 'VACUUM ANALYZE'
}

run_subscribe() {
	local name good_events runs=0 published=0
	events=$(pick 10000 25000 100000)
	inbox_rows=$(pick 100000 1000000 10000000)
	live_seconds=$(pick 2 4 6)
	prepare_subscribe
	each_round subscribe_round
	record_ratios ratio_node ours node
	record_ratios ratio_rebuild rebuild first_pass
	record_ratios ratio_cpu ours_cpu sql_cpu
	record_ratios ratio_p50 subscription_p50 node_p50
	for name in failing large filled; do
		record_ratios "ratio_$name" "$name" ours
		record_ratios "ratio_${name}_memory" "${name}_memory" ours_memory
	done
	for name in small large live; do
		"$natstool" delete "$name" >/dev/null
	done
}

subscription_row() { table_row "$1" "$(spread "$2")" "$(spread "$2_cpu" 1)" "$(spread "$2_memory" 1)"; }

report_subscribe() {
	cat <<-TEXT
		## subscribe: a consumer inside the database

		A subscription with default options handles a backlog of $events JSON events of 256 bytes over 10,000 aggregates.
		Its PL/pgSQL handler inserts one row. A consumer in Node does the same work, for 100 messages in one statement with \`inbox_accept_many()\`.
		CPU time and memory are those of the subscription's worker. Where messages fail, the rate counts only those that were handled.

	TEXT
	table_head '' 'messages/s' 'CPU, us a message' 'private memory, MB'
	subscription_row subscription ours
	table_row 'Node consumer' "$(spread node)" '' ''
	table_row 'SQL alone: the handler and the inbox, without NATS' '' "$(spread sql_cpu 1)" ''
	subscription_row 'one in 1,000 fails at every attempt' failing
	table_row 'a rebuild after a rewind' "$(spread rebuild)" '' ''
	subscription_row 'ten times the backlog' large
	subscription_row "$inbox_rows rows in the inbox" filled
	cat <<-TEXT

		The subscription has $(spread ratio_node 2) times the rate of the Node consumer, and needs $(spread ratio_cpu 2) times the CPU time of SQL alone.
		With failing messages, it keeps $(spread ratio_failing 2) of its rate. A rebuild has $(spread ratio_rebuild 2) times the rate of its first pass.

		At $LIVE_RATE events a second, the median time from an event's commit to the handler's commit is $(spread subscription_p50 2) ms.
		For the Node consumer with batches of one, it is $(spread node_p50 2) ms.
	TEXT
	target 'rate / Node consumer' ratio_node at_least 1
	target 'CPU / the handler and the inbox from SQL alone' ratio_cpu at_most 3
	target 'rate if one in 1,000 fails at every attempt / without' ratio_failing at_least 0.7
	target "commit to commit at $LIVE_RATE/s, median / Node consumer" ratio_p50 at_most 1
	target 'rate of a rebuild / its first pass' ratio_rebuild at_least 0.8
	target 'rate with ten times the backlog / without' ratio_large at_least 0.8
	target 'memory with ten times the backlog / without' ratio_large_memory at_most 1.2
	target "rate with $inbox_rows rows in the inbox / without" ratio_filled at_least 0.8
	target "memory with $inbox_rows rows in the inbox / without" ratio_filled_memory at_most 1.2
	plot subscribe 'Handling a backlog' 'messages/s' 'subscription=ours' 'Node consumer=node' 'one in 1,000 fails=failing'
}
