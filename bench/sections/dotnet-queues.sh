# shellcheck shell=bash disable=SC2154,SC2034
# A queue with the package of clients/dotnet. It is compared with the last release, and with Consumer.cs.

# shellcheck source=scripts/dotnet.sh
. "$WORK/src/scripts/dotnet.sh"
# shellcheck source=bench/queues/rates.sh
. "$WORK/src/bench/queues/rates.sh"
# shellcheck source=bench/queues/live.sh
. "$WORK/src/bench/queues/live.sh"

# .NET compiles hot code a second time, which takes most of a core during a process's first events.
COMPILING_EVENTS=$(pick 100 3000 6000)

# Each build uses one core.
build_handlers() {
	local other
	need_dotnet
	"$ROOT/test/dotnet-contract/build-released.sh" "$WORK/dotnet-released" "$WORK/src/bench/dotnet-queues" \
		"$release" >"$WORK/dotnet-released.log" 2>&1 &
	other=$!
	build_dotnet bench/dotnet-queues
	wait "$other" || die "the handlers do not compile with release $release: $(tail "$WORK/dotnet-released.log")"
}

# This replaces the function of effects.sh, which starts Node.
start_consumer() {
	local program connection="Host=127.0.0.1;Port=$PGPORT;Database=$PGDATABASE;Username=postgres"
	program=$(assembly Handlers)
	[ "$1" != released ] || program=$WORK/dotnet-released/$release/bin/Handlers/release/Handlers.dll
	dotnet "$program" "$connection" "$NATS_URL" "$durable" "${1/released/queue}" "$2" &
	consumer=$!
}

# Each request of the consumer fits into one segment of TCP, so the kernel has counted them.
count_requests() {
	ss -HOtinp "dport = :$PGPORT" | grep "pid=$consumer," | grep -o 'data_segs_out:[0-9]*' |
		awk -F: '{ sum += $2 } END { print sum }'
}

# count_round_trips FIGURE CONSUMER...: for each message, without the handler's own.
# The consumer is frozen before it is idle.
count_round_trips() {
	local segments
	begin_run
	subscribe SHORT ''
	start_consumer "${@:2}"
	wait_for_effects $((short_backlog / 2))
	kill -STOP "$consumer"
	segments=$(count_requests)
	stop_consumer
	record "$1" "$(sql -c "SELECT round($segments.0 / count(*) - 1, 2) FROM effects")"
}

run_dotnet_queues() {
	short_backlog=$(pick 1000 3000 20000)
	install_release
	build_handlers
	send_backlogs
	each_round in_turns "${rate_turns[@]:0:2}" \
		"at tree from_nats released short $short_backlog released $CONCURRENCY" "${rate_turns[@]:2}"
	record_ratios ratio_library tree_single released
	# The two versions are closer to each other than the machine's noise, so they get as many rounds again.
	each_round in_turns "${rate_turns[@]:0:2}"
	at tree count_round_trips released_trips released "$CONCURRENCY"
	at tree count_round_trips tree_trips queue "$CONCURRENCY"
	finish_rates
	record_ratios ratio_trips tree_trips released_trips
	start_both_versions
	steady_events=$COMPILING_EVENTS go_live release released "$CONCURRENCY"
	steady_events=$COMPILING_EVENTS go_live tree queue "$CONCURRENCY"
	measure_idle_servers
	measure_latency release tree
}

report_libraries() {
	printf '\n%s\n\n' "**The two libraries**, on this commit's database, with a typed handler and a timeout."
	table_head library 'single messages/s' "round trips for a message, without the handler's own"
	table_row "$release" "$(spread released)" "$(median released_trips 2)"
	table_row 'this commit' "$(spread tree_single)" "$(median tree_trips 2)"
	target "rate / the library of $release" ratio_library at_least 0.9
	# The batches of receive() differ a little from run to run.
	target "round trips for a message / the library of $release" ratio_trips at_most 1.02
}

report_dotnet_queues() {
	cat <<-TEXT
		## dotnet-queues: handlers in .NET

		Events have about 256 bytes of JSON. Each [handler](../docs/dotnet.md#consume) uses EF Core, and inserts one row.
		The rates include the time in which a new process compiles its code, so a warm process is faster.
	TEXT
	describe_rates Consumer.cs
	printf '%s\n\n' "The first two rows have $((2 * rounds)) rounds."
	rates_table
	report_slow_handlers
	report_libraries
	printf '\n%s\n' '**Latency**, from the commit of an event to the commit of its effect.'
	describe_latency
	printf '%s\n\n' "Each process has handled $COMPILING_EVENTS events before, so its code is compiled."
	latency_head
	latency_row "the server and the library of $release" release
	latency_row 'this commit' tree
	ratio_row "this commit / $release" ratio
	latency_targets "$release" ratio 1.2
	report_idle_servers
}
