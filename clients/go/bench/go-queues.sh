# shellcheck shell=bash disable=SC2154,SC2034
# A queue with the library of clients/go, against River: rates, latency, the cost of an enqueue, and memory.

# shellcheck source=bench/queues/effects.sh
. "$WORK/src/bench/queues/effects.sh"
# shellcheck source=clients/go/tasks/toolchain.sh
. "$WORK/src/clients/go/tasks/toolchain.sh"

GO_BENCH=$WORK/go-bench
RIVER_HANDLERS=(8 100 1000)

# start_consumer KIND HANDLERS replaces the function of effects.sh. workers.go has the kinds.
start_consumer() {
	"$GO_BENCH" work "$1" "$durable" "$2" &
	consumer=$!
}

begin_go_run() {
	sql -c 'TRUNCATE river_job, river_leader, sent'
	begin_run
}

# drain_backlog MESSAGES KIND HANDLERS: leaves the process's highest resident memory in $peak_kb.
drain_backlog() {
	start_consumer "$2" "$3"
	wait_for_effects "$1"
	peak_kb=$(memory_kb "$consumer" VmHWM)
	stop_consumer
	[ "$(sql -c 'SELECT count(*), count(DISTINCT n) FROM effects')" = "$1|$1" ] || die "$2 has wrong effects"
}

# our_rate KIND TYPE MESSAGES: the first fifth is not counted, because the worker opens its connections then.
our_rate() {
	begin_go_run
	fill_from_stream "$2" "$3"
	drain_backlog "$3" "$1" "$CONCURRENCY"
	check_effects "$1"
	record_rate "$1" $(($3 / 5)) $(($3 * 4 / 5))
}

# river_rate KIND JOBS: records the best rate of its numbers of handlers.
river_rate() {
	local handlers
	figures[river_tried]=
	for handlers in "${RIVER_HANDLERS[@]}"; do
		begin_go_run
		sql -c "INSERT INTO river_job (kind, args, max_attempts)
			SELECT 'placed', payload, 25 FROM events ORDER BY n LIMIT $2" -c 'ANALYZE river_job'
		drain_backlog "$2" "$1" "$handlers"
		record_rate river_tried $(($2 / 5)) $(($2 * 4 / 5))
	done
	record "$1" "$(highest river_tried)"
}

# batch_memory FIGURE MESSAGES
batch_memory() {
	end_run
	forget_events
	send_events order "$2" "$AGGREGATES"
	begin_go_run
	fill_from_stream order "$2"
	drain_backlog "$2" batches "$CONCURRENCY"
	record "$1" "$(divide "$peak_kb" 1024 1)"
}

# send_live WHO COUNT RATE: returns when each of these events has its effect, and the tables have no others.
send_live() {
	sql -c 'DELETE FROM sent' -c 'DELETE FROM effects'
	"$GO_BENCH" send "$@"
	wait_for_effects "$2"
}

# latency WHO KIND: the medians at both rates, from commit to commit.
latency() {
	local rate
	end_run
	forget_events
	begin_go_run
	[ "$1" = river ] || subscribe OUTBOX ''
	start_consumer "$2" "$CONCURRENCY"
	send_live "$1" 100 200
	for rate in 200 1; do
		send_live "$1" $((rate == 1 ? $(pick 5 15 60) : $(pick 300 1000 4000))) "$rate"
		record "$1_at_$rate" "$(sql -c 'SELECT round(1000 * extract(epoch FROM percentile_cont(0.5) WITHIN GROUP (
				ORDER BY pg_xact_commit_timestamp(e.xmin) - pg_xact_commit_timestamp(s.xmin))), 2)
			FROM sent s JOIN effects e USING (n)')"
	done
	stop_consumer
}

# The relay publishes meanwhile, and no worker runs.
enqueue_rate() {
	begin_go_run
	record "$1_enqueue" "$("$GO_BENCH" enqueue "$1" "$short_backlog")"
	sql -o /dev/null -c "SELECT outbox.flush('1 min')"
}

run_go_queues() {
	short_backlog=$(pick 2000 6000 20000)
	long_backlog=$(pick 10000 30000 100000)
	memory_backlog=$(pick 5000 20000 100000)
	use_go
	quietly go -C "$WORK/src/clients/go/bench" build -trimpath -buildvcs=false -o "$GO_BENCH" .
	fresh_postgres 'track_commit_timestamp = on'
	new_database postgres
	create_effects
	sql -c 'CREATE TABLE sent (n integer)'
	"$GO_BENCH" migrate

	send_both_backlogs
	each_round in_turns "our_rate pgx short $short_backlog" "our_rate sql short $short_backlog" \
		"river_rate river_tx $short_backlog" "our_rate batches order $long_backlog" \
		"river_rate river_default $((long_backlog / 2))"
	each_round in_turns 'latency ours pgx' 'latency river river_tx'
	each_round in_turns 'enqueue_rate ours' 'enqueue_rate river'
	batch_memory small_mb "$memory_backlog"
	batch_memory large_mb $((10 * memory_backlog))
}

# ratio_row TEXT ABOVE BELOW DECIMALS at_least|at_most GOAL
ratio_row() {
	record_ratios "$2_to_$3" "$2" "$3" >/dev/null
	table_row "$1" "$(spread "$2" "$4")" "$(spread "$3" "$4")" "$(spread "$2_to_$3" 2)"
	target "Go: $1" "$2_to_$3" "$5" "$6"
}

report_go_queues() {
	local river
	river=$(awk '$1 == "github.com/riverqueue/river" { print $2 }' "$WORK/src/clients/go/bench/go.mod")
	cat <<-TEXT
		## go-queues: handlers in Go, and River

		Events have about 256 bytes of JSON. Each [handler](../docs/go.md#handle-an-event) has a typed payload, and
		inserts one row for each event. A batch of 100 does that in one statement. Each worker has a pool of 10 connections.
		Ours runs $CONCURRENCY handlers at once. Each rate begins with a filled queue.

		River $river has a cooldown of 1 ms, polls every 100 ms, and uses \`plan_cache_mode = force_generic_plan\`.
		Its rates are the best with ${RIVER_HANDLERS[0]}, ${RIVER_HANDLERS[1]} or ${RIVER_HANDLERS[2]} workers.
		**River's jobs cross no broker, while our latency includes NATS.** River keeps no order.
		**Only with \`JobCompleteTx\` does it commit a job together with its effect.** Its default completion can repeat an effect.

		Latency is the median from commit to commit. Four writers enqueue, and each transaction also inserts a row.
		Memory is the peak of a worker with batches, and is measured once.

	TEXT
	table_head 'first / second' first second ratio
	ratio_row 'single messages / River with JobCompleteTx, a second' pgx river_tx 0 at_least 1.5
	ratio_row 'batches / River with JobCompleteTx, a second' batches river_tx 0 at_least 5
	ratio_row "batches / River's default completion, a second" batches river_default 0 at_least 2
	ratio_row 'latency at 1 event/s / River with JobCompleteTx, ms' ours_at_1 river_at_1 2 at_most 1.5
	ratio_row 'latency at 200 events/s / River with JobCompleteTx, ms' ours_at_200 river_at_200 2 at_most 1.5
	ratio_row "transactions with Enqueue / with River's InsertTx, a second" ours_enqueue river_enqueue 0 at_least 1
	ratio_row 'single messages on database/sql / on pgx, a second' sql pgx 0 at_least 0.7
	ratio_row "MB at a backlog of $((10 * memory_backlog)) / of $memory_backlog" large_mb small_mb 1 at_most 1.2
}
