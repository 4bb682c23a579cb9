# shellcheck shell=bash disable=SC2154,SC2034
# A queue with the library of clients/typescript. It is compared with other job queues, with the direct consumer of
# examples/node, and with itself under harder conditions. bench/queues/README.md describes the contestants.

# shellcheck source=bench/queues/effects.sh
. "$WORK/src/bench/queues/effects.sh"

CONCURRENCY=8
declare -A settings=()

# fill_queue MESSAGES: waits until the queue of this run has stored so many. The inbox is quicker to count.
fill_queue() {
	sql -o /dev/null -c "SELECT outbox.subscribe_queue('OUTBOX', '$durable')" -c "SET statement_timeout = '10min'" \
		-c "DO 'BEGIN WHILE (SELECT count(*) FROM outbox.inbox) < $1 LOOP
			COMMIT; PERFORM pg_sleep(0.2); END LOOP; END'" -c 'VACUUM ANALYZE outbox.queued_message'
}

# ------------------------------------------------------ from a filled table

# It is compiled inside this tree's library, whose packages it needs.
install_released_library() {
	local commit folder=$LIBRARY/released
	read -r release commit <"$ROOT/sql/update/RELEASED"
	git -C "$ROOT" cat-file -e "$commit" 2>/dev/null || die "the git history has no commit of release $release"
	mkdir "$folder"
	git -C "$ROOT" archive "$commit:clients/typescript" | tar -C "$folder" --no-same-owner -xf -
	quietly "$LIBRARY/node_modules/.bin/tsc" --project "$folder" --noCheck
	mv "$folder" "$QUEUES/node_modules/pg-outbox-client-released"
}

# turn SECONDS CONTESTANT [SETTING...]: leaves the result of turn.mjs in $line.
turn() {
	local contestant=("${@:2}")
	sql -c 'SET client_min_messages = warning' -c 'DROP SCHEMA IF EXISTS graphile_worker, pgboss CASCADE'
	begin_run
	if [ "$2" = queue ] || [ "$2" = released ]; then
		fill_queue "$events"
		contestant+=("$durable")
	fi
	line=$(node "$QUEUES/turn.mjs" "$(head -n 1 "$PG_DATA/postmaster.pid")" "$CONCURRENCY" "$events" "$1" \
		"${contestant[@]}")
	check_effects "${*:2}"
}

# tune CONTESTANT SETTINGS...: keeps the fastest for the rounds.
tune() {
	local candidate rate best=0
	local -a words
	for candidate in "${@:2}"; do
		read -ra words <<<"$candidate"
		turn "$(pick 1 2 3)" "$1" "${words[@]}"
		say "  $1 with $candidate: $line"
		rate=$(value_of per_s "$line")
		if [ "$rate" -gt "$best" ]; then
			best=$rate
			settings[$1]=$candidate
		fi
	done
}

tune_peers() {
	if [ "$mode" = quick ]; then
		tune graphile '500 200'
		tune boss 1000
	else
		tune graphile '100 50' '500 200' '2000 500' "$AGGREGATES 1000" "$AGGREGATES 2000"
		tune boss 500 1000 2000
	fi
}

# from_table CONTESTANT [SETTING...]
from_table() {
	turn "$(pick 1 2 6)" "$@"
	record "$1" "$(value_of per_s "$line")"
	record "$1_server" "$(value_of server_us "$line")"
	record "$1_node" "$(value_of node_us "$line")"
	record "$1_trips" "$(value_of trips "$line")"
}

measure_rates() {
	local sent=$((events / 2))
	fresh_postgres 'track_commit_timestamp = on'
	new_database postgres
	create_effects
	send_events "$events" "$AGGREGATES"
	tune_peers
	each_round in_turns 'from_table inbox' 'from_table queue' 'from_table released' \
		"from_table graphile ${settings[graphile]}" "from_table boss ${settings[boss]}"
	forget_events
	send_events "$sent" $((AGGREGATES / 2))
	each_round in_turns "from_nats slow_direct 10 $(pick 50 150 500) direct 25" \
		"from_nats slow_queue 10 $sent queue 32" "from_nats fast_queue 0 $sent queue $CONCURRENCY" \
		"from_nats fast_direct 0 $sent direct 25" "from_nats fast_batches 0 $sent direct 500"
	each_round in_turns "live live_queue $(pick 1 2 6) queue $CONCURRENCY" "live live_direct $(pick 1 2 6) direct 25"
	begin_run
}

# ------------------------------------------------------------------ buffers

# Each aggregate in the stream gets a first message that has failed, and that is not due again during the run.
fail_first_messages() {
	local _
	for _ in $(seq $((failing / 1000))); do
		sql -o /dev/null -c "SELECT outbox.give_back('$durable', event_id, attempt, 'a bad message', '1 day')
			FROM outbox.receive('$durable', 1000)"
	done
	[ "$(sql -c 'SELECT count(*) FROM outbox.queued_failing')" = "$failing" ] || die 'the messages have not failed'
}

# count_buffers FIGURE CONCURRENCY
count_buffers() {
	local buffers
	buffers=$(timeout 600 node "$QUEUES/buffers.mjs" "$durable" "$2" "$counted")
	record "$1" "$buffers"
}

# buffers_of CASE MESSAGES AGGREGATES [FAILING]
buffers_of() {
	local stored=0
	forget_events
	begin_run
	if [ -n "${4:-}" ]; then
		stored=$((2 * failing))
		send_events "$stored" "$failing" "$AGGREGATES"
		fill_queue "$stored"
		fail_first_messages
	fi
	send_events "$2" "$3"
	fill_queue $((stored + $2))
	record "$1_bytes" "$(sql -c "SELECT pg_total_relation_size('outbox.queued_message') / $((stored + $2))")"
	count_buffers "$1_single" 1
	count_buffers "$1_pool" "$CONCURRENCY"
	check_effects "$1"
	record_ratios "ratio_$1_single" "$1_single" usual_single
	record_ratios "ratio_$1_pool" "$1_pool" usual_pool
}

# These are counts, so one round is enough. A vacuum in only some of the cases would distort them.
measure_buffers() {
	fresh_postgres "shared_preload_libraries = 'outbox, pg_stat_statements'" 'autovacuum = off'
	new_database postgres
	sql -c 'CREATE EXTENSION pg_stat_statements'
	create_effects
	buffers_of usual "$events" "$AGGREGATES"
	buffers_of backlog $((10 * events)) "$AGGREGATES"
	buffers_of aggregate "$one_aggregate" 1
	buffers_of failing "$events" "$AGGREGATES" with_failing
	begin_run
	forget_events
}

# ------------------------------------------------------------------- health

# queue_with DATABASE MESSAGES: they have no payload and do not pass through NATS, which would take minutes.
queue_with() {
	new_database "$1"
	sql -o /dev/null <<-SQL
		SELECT outbox.subscribe_queue('OUTBOX', '$1', max_waiting => 2 * $stored_for_health);
		DO \$\$
		BEGIN
			FOR stored IN 0 .. $2 - 1 BY 1000 LOOP
				PERFORM outbox.room_in_queue('$1', false);
				PERFORM outbox.fill_queue((SELECT id FROM outbox.queue), ARRAY(
					SELECT (lpad(to_hex(n), 32, '0'), 'placed', 'order', n % $AGGREGATES, NULL, NULL, '', '{}', '',
					        'OUTBOX', n, now(), 1)::outbox.message
					FROM generate_series(stored + 1, stored + 1000) n), now());
				COMMIT;
			END LOOP;
		END \$\$;
		VACUUM ANALYZE;
		CHECKPOINT;
	SQL
}

# time_health DATABASE
time_health() {
	PGDATABASE=$1 run_pgbench "$WORK/health.sql" 1 -T 1
	record "health_$1" "$(divide 1000 "$tps")"
}

measure_health() {
	fresh_postgres 'max_worker_processes = 16'
	echo 'SELECT * FROM outbox.health()' >"$WORK/health.sql"
	queue_with empty 0
	queue_with filled "$stored_for_health"
	each_round in_turns 'time_health empty' 'time_health filled'
}

# ---------------------------------------------------------------------- run

run_queues() {
	local name
	events=$(pick 2000 20000 50000)
	counted=$(pick 400 4000 4000)
	one_aggregate=$(pick 2000 50000 50000)
	failing=$(pick 1000 10000 10000)
	stored_for_health=$(pick 10000 1000000 1000000)
	install_handlers
	install_released_library
	measure_rates
	measure_buffers
	measure_health
	for name in released inbox graphile boss; do
		record_ratios "ratio_$name" queue "$name"
	done
	for name in slow_direct fast_direct fast_batches; do
		record_ratios "ratio_$name" "${name%_*}_queue" "$name"
	done
	record_ratios ratio_trips queue_trips released_trips
	record_ratios ratio_health health_filled health_empty
}

version_of() { node -p "require('$QUEUES/package.json').dependencies['$1']"; }

contestant_row() {
	local ratio=
	[ "$2" = queue ] || ratio=$(spread "ratio_$2" 2)
	table_row "$1" "$(spread "$2")" "$(spread "$2_server")" "$(spread "$2_node")" "$ratio"
}

report_from_table() {
	cat <<-TEXT
		**From a filled table**, with $CONCURRENCY handlers. Each message has a transaction of its own.
		The queue's rate leaves out its filling, as the others' rates do.

	TEXT
	table_head '' messages/s "PostgreSQL's CPU, us a message" "Node's CPU, us a message" 'queue / this'
	contestant_row queue queue
	contestant_row "the same with the library of $release" released
	contestant_row "no queue: the same transactions with only \`inbox_accept()\`" inbox
	contestant_row "graphile-worker $(version_of graphile-worker) and the inbox, with ${settings[graphile]% *} named \
queues and batches of ${settings[graphile]#* }" graphile
	contestant_row "pg-boss $(version_of pg-boss), with strict order and batches of ${settings[boss]}" boss
	cat <<-TEXT

		Without the handler's own, a message takes $(median queue_trips 1) round trips.
		With the library of $release, it takes $(median released_trips 1).
	TEXT
	target "rate / the library of $release" ratio_released at_least 0.9
	# The batches of receive() differ a little from run to run. One more statement would be 1.4.
	target "round trips / the library of $release" ratio_trips at_most 1.02
	target 'rate / the same transactions with only inbox_accept()' ratio_inbox at_least 0.6
	target 'rate / graphile-worker' ratio_graphile at_least 1
	target 'rate / pg-boss' ratio_boss at_least 1.4
}

report_from_nats() {
	cat <<-TEXT

		**From NATS to the effect**, which includes the filling, for half as many events and aggregates.
		The direct consumer is [the Node example](../examples/node/consumer.js). It handles a batch in one transaction, one message after another.
		An idle queue is polled every 100 ms.

	TEXT
	table_head '' queue 'direct consumer' 'queue / direct consumer'
	table_row 'messages/s if the handler waits 10 ms; the queue has 32 handlers' "$(spread slow_queue)" \
		"$(spread slow_direct)" "$(spread ratio_slow_direct 1)"
	table_row "messages/s if it does not wait; the example's batches of 25" "$(spread fast_queue)" \
		"$(spread fast_direct)" "$(spread ratio_fast_direct 2)"
	table_row 'the same, with batches of 500' '' "$(spread fast_batches)" "$(spread ratio_fast_batches 2)"
	table_row "commit to commit at $LIVE_RATE events/s, median, ms" "$(spread live_queue_p50 1)" \
		"$(spread live_direct_p50 1)" ''
	table_row 'the same, p99, ms' "$(spread live_queue_p99 1)" "$(spread live_direct_p99 1)" ''
	target 'rate from NATS with a handler of 10 ms / the direct consumer' ratio_slow_direct at_least 5
}

buffers_row() {
	table_row "$1" "$(median "$2_single" 1)" "$(median "ratio_$2_single" 2)" "$(median "$2_pool" 1)" \
		"$(median "ratio_$2_pool" 2)"
	[ "$2" != usual ] || return 0
	target "buffers $1 / the usual, one handler" "ratio_$2_single" at_most 1.5
	target "buffers $1 / the usual, $CONCURRENCY handlers" "ratio_$2_pool" at_most 1.5
}

report_costs() {
	cat <<-TEXT

		**Buffers for a message**, in \`receive()\` and \`take()\`, counted once and without autovacuum. Each counted message has a later one in its aggregate.
		One handler receives one message at a time. The $CONCURRENCY handlers share batches, which a single aggregate cannot fill.
		A failing aggregate has one message that waits for its next attempt, and one behind it.

	TEXT
	table_head '' 'one handler' '/ the usual' "$CONCURRENCY handlers" '/ the usual'
	buffers_row 'in the usual backlog' usual
	buffers_row 'in ten times the backlog' backlog
	buffers_row "in one aggregate of $one_aggregate" aggregate
	buffers_row "beside $failing failing aggregates" failing
	cat <<-TEXT

		A waiting message takes $(median usual_bytes) bytes with its index entries, and without its row in the inbox.
		\`health()\` takes $(spread health_empty 1) ms with an empty queue, and $(spread health_filled 1) ms with $stored_for_health stored messages that have no payload.
	TEXT
	target "health() with $stored_for_health stored messages / with none" ratio_health at_most 3
}

report_queues() {
	cat <<-TEXT
		## queues: handlers in application code

		A backlog has $events JSON events of about 256 bytes over $AGGREGATES aggregates. Each handler runs in Node $(node -p process.versions.node), and inserts one row.
		The queue's handlers use the library for TypeScript.
		[queues/README.md](queues/README.md) describes the contestants, and how each was tuned.

	TEXT
	report_from_table
	report_from_nats
	report_costs
	plot queues 'Handling a filled table' messages/s queue=queue 'only the inbox=inbox' graphile-worker=graphile pg-boss=boss
}
