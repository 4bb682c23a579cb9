# shellcheck shell=bash disable=SC2154,SC2034
# Each library beside that of the last release, on this tree's database.
# It also measures what a hook costs, and batches that deadlock.

# These two install the handlers of their languages. This file replaces their start_consumer.
# shellcheck source=bench/sections/dotnet-queues.sh
. "$WORK/src/bench/sections/dotnet-queues.sh"
# shellcheck source=bench/sections/python-queues.sh
. "$WORK/src/bench/sections/python-queues.sh"

LIBRARIES=(typescript psycopg asyncpg dotnet)
LIBRARY_BATCH=100
ORDERS=800
PRODUCTS=50
ORDER_MS=10

# start_consumer KIND SIZE LIBRARY VERSION: KIND is queue, hooked or batches, and VERSION is release or tree.
# A SIZE of 0 leaves all options at their defaults, and tolerates warnings.
# All connect by TCP, so that the kernel counts their requests.
start_consumer() {
	local sources=$WORK/src program
	local -x PGHOST=127.0.0.1
	program=$(assembly Handlers)
	if [ "$4" = release ]; then
		sources=$WORK/before/src
		program=$WORK/dotnet-released/$release/bin/Handlers/release/Handlers.dll
	fi
	case $3 in
		typescript) node "$QUEUES/handlers.mjs" "$durable" "$1" "$2" "$4" & ;;
		dotnet)
			dotnet "$program" "Host=$PGHOST;Port=$PGPORT;Database=$PGDATABASE;Username=postgres" \
				"$NATS_URL" "$durable" "$1" "$2" &
			;;
		*)
			PYTHONPATH=$sources/clients/python/src \
				"$python" "$WORK/src/bench/python-queues/handlers.py" "$durable" "$1" "$3" "$2" &
			;;
	esac
	consumer=$!
}

# Freezes the consumer, and prints the requests that it has sent, and the effects that it has had.
# Each request fits into one segment of TCP, so the kernel has counted them.
requests_and_effects() {
	local requests
	kill -STOP "$consumer"
	requests=$(ss -HOtinp "dport = :$PGPORT" | grep "pid=$consumer," | grep -o 'data_segs_out:[0-9]*' |
		awk -F: '{ sum += $2 } END { print sum }')
	say "$requests $(sql -c 'SELECT count(*) FROM effects')"
	kill -CONT "$consumer"
}

# count_trips LIBRARY VERSION: one handler receives each message alone, so the count does not depend on the machine.
count_trips() {
	local before after
	begin_run
	fill_from_stream short "$short_backlog"
	start_consumer queue 1 "$@"
	wait_for_effects 20
	read -ra before <<<"$(requests_and_effects)"
	wait_for_effects $((before[1] + 500))
	read -ra after <<<"$(requests_and_effects)"
	stop_consumer
	[ "${after[1]}" -lt "$short_backlog" ] || die 'the consumer has emptied its queue too soon'
	record "$2_$1_trips" "$(divide $((after[0] - before[0])) $((after[1] - before[1])) 1)"
}

time_awaits() {
	begin_run
	subscribe OUTBOX 'outbox.nothing.>'
	record "$1_await" "$("$WORK/conda/node20/bin/node" "$QUEUES/awaits.mjs" "$durable" "$1")"
}

measure_library() {
	local version figure single=() batches=()
	for version in release tree; do
		single+=("from_table ${version}_$1_single short $short_backlog $short_backlog queue $CONCURRENCY $1 $version")
		batches+=("from_table ${version}_$1_batches order $long_backlog $long_backlog batches $LIBRARY_BATCH $1 $version")
		count_trips "$1" "$version"
	done
	single+=("from_table $1_hooked short $short_backlog $short_backlog hooked $CONCURRENCY $1 tree")
	each_round in_turns "${single[@]}" "${batches[@]}"
	record_ratios "ratio_$1_hooked" "$1_hooked" "tree_$1_single"
	for figure in single batches trips; do
		record_ratios "ratio_$1_$figure" "tree_$1_$figure" "release_$1_$figure"
	done
}

# with_shared_rows FIGURE KIND LIBRARY: records the rate, and the deadlocks in the server's log.
with_shared_rows() {
	local before
	before=$(count_deadlocks)
	from_nats "$1" order "$ORDERS" "$2" 0 "$3" tree
	record "$1_deadlocks" $(($(count_deadlocks) - before))
}

count_deadlocks() { grep -c 'ERROR:  deadlock detected' "$PG_DATA/server.log" || true; }

# A batch handler changes the products in the order of its messages, and does not sort them.
measure_shared_rows() {
	local library
	forget_events
	sql <<-SQL
		CREATE TABLE stock AS SELECT product, 0 AS sold FROM generate_series(0, $PRODUCTS - 1) product;
		CREATE OR REPLACE FUNCTION add_revenue(consumer text, amount numeric) RETURNS void LANGUAGE plpgsql AS \$\$
		BEGIN
			PERFORM pg_sleep($ORDER_MS / 1000.0);
			UPDATE stock SET sold = sold + 1 WHERE product = abs(hashint4(amount::integer) % $PRODUCTS);
			INSERT INTO effects VALUES (amount);
		END \$\$;
	SQL
	send_events order "$ORDERS" "$ORDERS"
	for library in "${LIBRARIES[@]}"; do
		rounds=$few_rounds each_round in_turns "with_shared_rows ${library}_singly queue $library" \
			"with_shared_rows ${library}_shared batches $library"
		record_ratios "ratio_${library}_shared" "${library}_singly" "${library}_shared"
	done
}

run_libraries_before() {
	local library
	short_backlog=$(pick 2000 4000 20000)
	long_backlog=$(pick 4000 30000 100000)
	install_python
	install_handlers
	build_handlers
	[ -d "$WORK/conda/node20" ] || conda_create node20 nodejs=20
	fresh_postgres 'track_commit_timestamp = on' 'max_worker_processes = 24'
	new_database tree
	add_site tree
	send_both_backlogs
	for library in "${LIBRARIES[@]}"; do
		say "  $library"
		measure_library "$library"
	done
	each_round in_turns 'time_awaits none' 'time_awaits release' 'time_awaits tree'
	record_ratios ratio_await tree_await none_await
	measure_shared_rows
}

report_hooks_and_deadlocks() {
	local library
	cat <<-TEXT

		The hook is empty. The shared rows are $PRODUCTS products, of which each of $ORDERS orders changes one after $ORDER_MS ms.
		Those workers have their default options, and $few_rounds rounds.

	TEXT
	table_head '' 'rate with a hook / without' 'shared rows: orders/s singly' 'in batches' deadlocks \
		'time in batches / singly'
	for library in "${LIBRARIES[@]}"; do
		table_row "$library" "$(spread "ratio_${library}_hooked" 2)" "$(spread "${library}_singly")" \
			"$(spread "${library}_shared")" "$(spread "${library}_shared_deadlocks")" \
			"$(spread "ratio_${library}_shared" 1)"
		target "$library: with a hook / without" "ratio_${library}_hooked" at_least 0.95
		target "$library: shared rows, time in batches / singly" "ratio_${library}_shared" at_most 2.5
	done
}

report_libraries_before() {
	local library
	cat <<-TEXT
		## libraries-before: the libraries beside those of $release

		Each rate begins with a filled queue, and does not count its first fifth.
		$CONCURRENCY handlers take $short_backlog single messages, or $long_backlog in batches of $LIBRARY_BATCH.
		The round trips are those of one handler, and include its own statement.

	TEXT
	table_head '' "$release" 'this commit' "this commit / $release"
	for library in "${LIBRARIES[@]}"; do
		compare_row "$library: single messages/s" "${library}_single"
		compare_row "$library: messages/s in batches" "${library}_batches"
		compare_row "$library: round trips for a message" "${library}_trips" 1
		target "$library: single messages / $release" "ratio_${library}_single" at_least 0.95
		target "$library: batches / $release" "ratio_${library}_batches" at_least 0.95
		target "$library: round trips / $release" "ratio_${library}_trips" at_most 1
	done
	cat <<-TEXT

		On Node.js 20, an \`await\` takes $(spread none_await) ns in a process without a worker.
		Beside a worker on Kysely it takes $(spread tree_await) ns, and with the library of $release $(spread release_await) ns.
	TEXT
	target 'an await on Node.js 20, with / without a worker' ratio_await at_most 1.1
	report_hooks_and_deadlocks
}
