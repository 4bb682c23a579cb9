# shellcheck shell=bash disable=SC2154,SC2034
# A queue with the library of clients/python, on psycopg with threads and on asyncpg. It is compared with the inbox
# alone, and with the library for TypeScript.

# shellcheck source=bench/queues/effects.sh
. "$WORK/src/bench/queues/effects.sh"
# shellcheck source=bench/queues/live.sh
. "$WORK/src/bench/queues/live.sh"

CLIENTS=(psycopg asyncpg)
PYTHON_BATCH=100

# OLDEST_PYTHON_BIN can name the folder of a Python that has both drivers.
install_python() {
	python=${OLDEST_PYTHON_BIN:-$WORK/conda/bench/bin}/python
	[ ! -x "$python" ] || return 0
	command -v micromamba >/dev/null || die "section $section needs micromamba, or OLDEST_PYTHON_BIN"
	conda_create bench python=3.11 psycopg=3.3 asyncpg=0.31
}

# start_consumer KIND CLIENT SIZE replaces the function of effects.sh. The kinds are:
#
#   queue     handlers of single messages, SIZE at once; the client can also be typescript
#   batches   a handler for batches of that size
#   inbox     SIZE connections that have the table "events" in memory, and call inbox_accept() in place of take()
#   bare      SIZE handlers of single messages without a library, each attempt in a new thread
start_consumer() {
	if [ "$2" = typescript ]; then
		node "$QUEUES/handlers.mjs" "$durable" "$1" "$3" &
	elif [ "$1" = bare ]; then
		"$python" "$WORK/src/clients/python/bench/bare.py" "$durable" "$3" &
	else
		PYTHONPATH=${python_sources:-$WORK/src}/clients/python/src:$WORK "$python" \
			"$WORK/src/clients/python/bench/handlers.py" "$durable" "$@" &
	fi
	consumer=$!
}

# from_table FIGURE TYPE MESSAGES EFFECTS CONSUMER...: the consumer starts when the queue has all messages of that type.
# The first fifth of the effects is not counted, because the consumer opens its connections then.
from_table() {
	begin_run
	[ "$5" = inbox ] || fill_from_stream "$2" "$3"
	start_consumer "${@:5}"
	wait_for_effects "$4"
	stop_consumer
	check_effects "$1"
	record_rate "$1" $(($4 / 5)) $(($4 * 4 / 5))
	end_run
}

measure_rates() {
	local client turns=() slow_turns=()
	local short="short $short_backlog $short_backlog" long="order $long_backlog $long_backlog"
	send_both_backlogs
	for client in "${CLIENTS[@]}"; do
		turns+=("from_table ${client}_inbox $short inbox $client $CONCURRENCY"
			"from_table ${client}_single $short queue $client $CONCURRENCY"
			"from_table ${client}_batches $long batches $client $PYTHON_BATCH")
		slow_turns+=("from_table ${client}_slow $short queue $client 32")
	done
	each_round in_turns "${turns[@]}"
	set_handler_wait 10
	rounds=$few_rounds each_round in_turns "${slow_turns[@]}"
	set_handler_wait 0
	forget_events
	for client in "${CLIENTS[@]}"; do
		record_ratios "${client}_to_inbox" "${client}_single" "${client}_inbox"
		record_ratios "${client}_to_single" "${client}_batches" "${client}_single"
	done
}

measure_sparse_latency() {
	local site
	for site in "${CLIENTS[@]}" typescript; do
		go_live "$site" queue "$site" "$CONCURRENCY"
	done
	rounds=$few_rounds each_round sparse_turns "${CLIENTS[@]}" typescript
	for site in "${CLIENTS[@]}" typescript; do
		consumer=${consumers[$site]}
		stop_consumer
		at "$site" end_run
	done
	for site in "${CLIENTS[@]}"; do
		record_ratios "${site}_to_typescript" "${site}_sparse" typescript_sparse
	done
}

# record_memory FIGURE EFFECTS: of each client's worker, in MB, once it has had so many effects.
record_memory() {
	local client effects last=$2
	for client in "${CLIENTS[@]}"; do
		# Each wait has a time limit.
		for ((effects = first_messages; effects <= last; effects += first_messages)); do
			at "$client" wait_for_effects "$effects"
		done
		record "${client}_$1" "$(divide "$(memory_kb "${consumers[$client]}" VmRSS)" 1024 1)"
	done
}

# Both workers run at once, and get the same events.
measure_memory() {
	local client
	forget_events
	for client in "${CLIENTS[@]}"; do
		at "$client" begin_run
		at "$client" subscribe OUTBOX ''
		at "$client" start_consumer "$memory_kind" "$client" "$memory_size"
		consumers["$client"]=$consumer
	done
	send_events order "$first_messages" "$AGGREGATES"
	record_memory early_mb "$first_messages"
	send_events order $((9 * first_messages)) "$AGGREGATES"
	record_memory late_mb $((10 * first_messages))
	for client in "${CLIENTS[@]}"; do
		consumer=${consumers[$client]}
		stop_consumer
		record_ratios "${client}_growth" "${client}_late_mb" "${client}_early_mb"
	done
}

run_python_queues() {
	local site
	short_backlog=$(pick 500 2000 20000)
	long_backlog=$(pick 2000 10000 100000)
	first_messages=$(pick 500 20000 20000)
	# Single messages would take several minutes.
	memory_kind=$(pick batches batches queue)
	memory_size=$(pick 20 20 "$CONCURRENCY")
	install_python
	install_handlers
	fresh_postgres 'track_commit_timestamp = on' 'max_worker_processes = 24'
	new_database tree
	add_site tree
	measure_rates
	for site in "${CLIENTS[@]}" typescript; do
		new_database "$site"
		add_site "$site"
	done
	measure_sparse_latency
	at tree measure_memory
}

# client_row TEXT FIGURE [DECIMALS [HOW]]: HOW is spread or median.
client_row() { table_row "$1" "$("${4:-spread}" "psycopg_$2" "${3:-0}")" "$("${4:-spread}" "asyncpg_$2" "${3:-0}")"; }

# goal_row TEXT FIGURE at_least|at_most GOAL [HOW]
goal_row() {
	local client
	client_row "$1" "$2" 2 "${5:-spread}"
	for client in "${CLIENTS[@]}"; do
		target "$client: $1" "${client}_$2" "$3" "$4"
	done
}

report_python_queues() {
	local memory_handler='single messages'
	[ "$memory_kind" = queue ] || memory_handler="batches of $memory_size"
	cat <<-TEXT
		## python-queues: handlers in Python

		Events have about 256 bytes of JSON. Each [handler](../docs/python.md#handle-an-event) has a typed payload and a timeout,
		and inserts one row. $("$python" --version) runs $CONCURRENCY at once: in threads with psycopg, and in tasks with asyncpg.

		Each rate begins with a filled queue: $short_backlog single messages, or $long_backlog in batches.
		"The inbox alone" has the messages in memory, and calls \`inbox_accept()\` in the driver's \`transaction()\`.
		At one event a second, the library for TypeScript has a median latency of $(spread typescript_sparse 1) ms, from commit to commit.
		The waiting handlers and the latency have $few_rounds rounds. Memory is measured once, with $memory_handler.

	TEXT
	table_head '' "${CLIENTS[@]}"
	client_row 'the inbox alone, transactions/s' inbox
	client_row 'single messages/s' single
	goal_row 'single messages / the inbox alone' to_inbox at_least 0.5
	client_row "messages/s in batches of $PYTHON_BATCH" batches
	goal_row 'batches / single messages' to_single at_least 4
	client_row 'messages/s with 32 handlers that wait 10 ms' slow
	client_row 'median latency at 1 event/s, ms' sparse 1
	goal_row 'median latency / TypeScript' to_typescript at_most 1.5
	client_row "resident MB after $first_messages messages" early_mb 1 median
	client_row "resident MB after $((10 * first_messages)) messages" late_mb 1 median
	goal_row 'memory after ten times as many messages' growth at_most 1.2 median
}
