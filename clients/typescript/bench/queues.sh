# shellcheck shell=bash disable=SC2154,SC2034,SC2119
# A queue with the library of clients/typescript. It is compared with other job queues, with the direct consumer of
# examples/node, and with itself under harder conditions. README.md describes the contestants.

# shellcheck source=bench/queues/rates.sh
. "$WORK/src/bench/queues/rates.sh"
# shellcheck source=bench/queues/live.sh
. "$WORK/src/bench/queues/live.sh"

FILL_RATE=500
declare -A settings=()

# fill_queue MESSAGES: waits until the queue of this run has stored so many. The inbox is quicker to count.
fill_queue() {
	sql -o /dev/null -c "SELECT outbox.subscribe_queue('OUTBOX', '$durable')" -c "SET statement_timeout = '10min'" \
		-c "DO 'BEGIN WHILE (SELECT count(*) FROM outbox.inbox) < $1 LOOP
			COMMIT; PERFORM pg_sleep(0.2); END LOOP; END'" -c 'VACUUM ANALYZE outbox.queued_message'
}

# ------------------------------------------------------ from a filled table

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

tune_graphile() {
	case $mode in
		quick) settings[graphile]='500 200' ;;
		large) tune graphile '100 50' '500 200' '2000 500' "$AGGREGATES 1000" "$AGGREGATES 2000" ;;
		*) tune graphile '100 50' '500 200' '2000 500' ;;
	esac
}

tune_boss() {
	if [ "$mode" = quick ]; then settings[boss]=1000; else tune boss 500 1000 2000; fi
}

# from_table CONTESTANT [SETTING...]
from_table() {
	turn "$(pick 1 2 6)" "$@"
	record "$1" "$(value_of per_s "$line")"
	record "$1_server" "$(value_of server_us "$line")"
	record "$1_node" "$(value_of node_us "$line")"
	record "$1_trips" "$(value_of trips "$line")"
}

prepare_table() {
	fresh_postgres
	new_database postgres
	create_effects
	send_events order "$events" "$AGGREGATES"
}

measure_from_table() {
	local name
	prepare_table
	tune_graphile
	tune_boss
	rounds=$few_rounds each_round in_turns 'from_table inbox' 'from_table queue' 'from_table released' \
		"from_table graphile ${settings[graphile]}" "from_table boss ${settings[boss]}"
	for name in inbox graphile boss; do
		record_ratios "ratio_$name" queue "$name"
	done
	# The two libraries are close to each other, so they get further rounds.
	each_round in_turns 'from_table queue' 'from_table released'
	record_ratios ratio_released queue released
	record_ratios ratio_trips queue_trips released_trips
}

# ---------------------------------------------------------------- from NATS

measure_from_nats() {
	send_backlogs
	each_round in_turns "${rate_turns[@]}" "at tree from_nats default_batches order $long_backlog batches 100"
	# The two versions are closer to each other than the machine's noise, so they get as many rounds again.
	each_round in_turns "${rate_turns[@]:0:2}"
	finish_rates
}

# ---------------------------------------------------------- latency, NOTIFY

go_live_with_graphile() {
	new_database graphile
	add_site graphile "event_id := gen_random_uuid();
		PERFORM graphile_worker.add_job('task', json_build_object('event_id', event_id, 'payload', payload))"
	go_live graphile graphile "$CONCURRENCY"
}

record_latency_ratios() {
	record_ratios ratio_graphile_sparse tree_sparse graphile_sparse
	record_ratios ratio_graphile_steady tree_steady graphile_steady
}

measure_live() {
	start_both_versions
	go_live release released "$CONCURRENCY"
	go_live tree queue "$CONCURRENCY"
	measure_idle_servers
	go_live_with_graphile
	new_database direct
	add_site direct
	go_live direct direct 25
	measure_latency release tree graphile direct
	record_latency_ratios
}

# time_notify with|without
time_notify() {
	local ms
	ms=$(node "$QUEUES/notify.mjs" "$durable" "$1")
	record "notify_$1" "$ms"
}

measure_notify() {
	sql -c 'CREATE TABLE notes (at timestamptz)'
	begin_run
	subscribe OUTBOX 'outbox.order.>'
	start_traffic "$FILL_RATE"
	rounds=$((2 * rounds)) each_round in_turns 'time_notify without' 'time_notify with'
	stop_traffic
	record_ratios ratio_notify notify_with notify_without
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
	begin_run
	forget_events
	if [ -n "${4:-}" ]; then
		stored=$((2 * failing))
		send_events order "$stored" "$failing" "$AGGREGATES"
		fill_queue "$stored"
		fail_first_messages
	fi
	send_events order "$2" "$3"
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
	local -x PGHOST PGPORT PGDATABASE
	fresh_other_postgres buffers "shared_preload_libraries = 'outbox, pg_stat_statements'" 'autovacuum = off'
	new_database postgres
	sql -c 'CREATE EXTENSION pg_stat_statements'
	create_effects
	buffers_of usual "$events" "$AGGREGATES"
	buffers_of backlog $((10 * events)) "$AGGREGATES"
	buffers_of aggregate "$one_aggregate" 1
	buffers_of failing "$events" "$AGGREGATES" with_failing
	stop_other_servers
}

# ------------------------------------------------------------------- health

# queue_with DATABASE MESSAGES: they have no payload and do not pass through NATS, which would take minutes.
queue_with() {
	new_database "$1"
	sql -o /dev/null <<-SQL
		SELECT outbox.subscribe_queue('OUTBOX', '$1', subject => 'outbox.nothing.>',
		                              max_waiting => 2 * $stored_for_health);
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

# Buffers are counted and not timed, so another server can fill the queue for health() meanwhile.
measure_costs() {
	local filler
	start_over
	fresh_postgres 'max_worker_processes = 16'
	queue_with empty 0
	queue_with filled "$stored_for_health" &
	filler=$!
	measure_buffers
	wait "$filler"
	echo 'SELECT * FROM outbox.health()' >"$WORK/health.sql"
	rounds=$few_rounds each_round in_turns 'time_health empty' 'time_health filled'
	record_ratios ratio_health health_filled health_empty
}

# ---------------------------------------------------------------------- run

run_queues() {
	events=$(pick 2000 12000 50000)
	short_backlog=$(pick 1000 4000 20000)
	counted=$(pick 400 2000 4000)
	one_aggregate=$(pick 2000 50000 50000)
	failing=$(pick 1000 10000 10000)
	stored_for_health=$(pick 10000 200000 1000000)
	install_handlers
	measure_from_table
	measure_from_nats
	measure_live
	at tree measure_notify
	measure_costs
}

version_of() { node -p "require('$QUEUES/package.json').dependencies['$1']"; }

contestant_row() {
	local ratio=
	[ "$2" = queue ] || ratio=$(spread "ratio_$2" 2)
	table_row "$1" "$(spread "$2")" "$(spread "$2_server")" "$(spread "$2_node")" "$ratio"
}

contestants_head() {
	table_head '' messages/s "PostgreSQL's CPU, us a message" "Node's CPU, us a message" 'queue / this'
}

graphile_row() {
	contestant_row "graphile-worker $(version_of graphile-worker) and the inbox, with ${settings[graphile]% *} named \
queues and batches of ${settings[graphile]#* }" graphile
}

graphile_target() { target 'rate / graphile-worker' ratio_graphile at_least 1.2; }

report_from_table() {
	cat <<-TEXT

		**From a filled table** of $events events over $AGGREGATES aggregates, with $CONCURRENCY handlers.
		Each message has a transaction of its own. The queue's rate leaves out its filling, as the others' rates do.
		The first two rows have $((few_rounds + rounds)) rounds, and the others have $few_rounds.

	TEXT
	contestants_head
	contestant_row queue queue
	contestant_row "the same database with the library of $release" released
	contestant_row "no queue: the same transactions with only \`inbox_accept()\`" inbox
	graphile_row
	contestant_row "pg-boss $(version_of pg-boss), with strict order and batches of ${settings[boss]}" boss
	cat <<-TEXT

		Without the handler's own, a message takes $(median queue_trips 1) round trips.
		With the library of $release, it takes $(median released_trips 1).
	TEXT
	target "rate / the library of $release" ratio_released at_least 0.9
	# The batches of receive() differ a little from run to run. One more statement would be 1.4.
	target "round trips / the library of $release" ratio_trips at_most 1.02
	target 'rate / the same transactions with only inbox_accept()' ratio_inbox at_least 0.6
	graphile_target
	target 'rate / pg-boss' ratio_boss at_least 1.4
}

report_from_nats() {
	describe_rates '[the Node example](../examples/node/consumer.js)'
	printf '%s\n\n' "The first two rows have $((2 * rounds)) rounds."
	rates_table
	rate_row 'the queue, with its default batches of 100' default_batches
	report_slow_handlers
}

report_graphile_latency() {
	latency_row graphile-worker graphile
	ratio_row 'this commit / graphile-worker' ratio_graphile
	latency_targets graphile-worker ratio_graphile 1.6
}

report_live() {
	printf '\n%s\n' '**Latency**, from the commit of an event to the commit of its effect.'
	describe_latency
	printf '%s\n\n' 'graphile-worker has no broker to cross, and does not keep the order here.'
	latency_head
	latency_row "the server and the library of $release" release
	latency_row 'this commit' tree
	ratio_row "this commit / $release" ratio
	report_graphile_latency
	latency_row 'the direct consumer' direct
	latency_targets "$release" ratio 1.2
	report_idle_servers
	cat <<-TEXT

		**An application's own NOTIFY**, while a queue without handlers is filled with $FILL_RATE messages a second.
		A transaction with an INSERT and a NOTIFY takes $(spread notify_without 2) ms.
		If a session listens for the queue, it takes $(spread notify_with 2) ms.
		The ratio is $(spread ratio_notify 2). Each of $((2 * rounds)) rounds gives the mean of a second.
	TEXT
	target "an application's own NOTIFY commit, with / without a listener" ratio_notify at_most 1.2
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

		**Buffers for a message**, in \`receive()\` and \`begin_attempt()\`, counted once and without autovacuum. Each counted message has a later one in its aggregate.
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

		Events have about 256 bytes of JSON.
		Each handler runs in Node $(node -p process.versions.node), and inserts one row.
		The queue's handlers use the library for TypeScript.
		[A page of its own](../clients/typescript/bench/README.md) describes the contestants, and how each was tuned.
	TEXT
	report_from_nats
	report_live
	report_from_table
	report_costs
	plot queues 'Handling a filled table' messages/s queue=queue 'only the inbox=inbox' graphile-worker=graphile pg-boss=boss
}
