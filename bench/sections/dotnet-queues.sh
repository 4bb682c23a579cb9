# shellcheck shell=bash disable=SC2154,SC2034
# A queue with the package of clients/dotnet. It is compared with the inbox alone, the last release and Consumer.cs.

# shellcheck source=scripts/dotnet.sh
. "$WORK/src/scripts/dotnet.sh"
# shellcheck source=bench/queues/rates.sh
. "$WORK/src/bench/queues/rates.sh"
# shellcheck source=bench/queues/live.sh
. "$WORK/src/bench/queues/live.sh"

# .NET compiles hot code a second time, which takes most of a core during a process's first events.
COMPILING_EVENTS=$(pick 100 3000 6000)
FIRST_MESSAGES=$(pick 500 3000 3000)
WARM_UP=$(pick 1000 12000 12000)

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
	dotnet "$program" "$connection;${NPGSQL_OPTIONS:-}" "$NATS_URL" "$durable" "${1/released/queue}" "$2" &
	consumer=$!
}

# from_warm_process FIGURE KIND [OPTIONS]: records the rate of the first effects, and that of those after the warm-up.
# The kind "inbox" has the events in memory, and calls inbox_accept() in place of take(). OPTIONS are Npgsql's.
from_warm_process() {
	begin_run
	[ "$2" = inbox ] || fill_from_stream order "$warm_backlog"
	NPGSQL_OPTIONS=${3:-} start_consumer "$2" "$CONCURRENCY"
	wait_for_effects "$warm_backlog"
	stop_consumer
	check_effects "$1"
	record_rate "$1_first" 0 "$FIRST_MESSAGES"
	record_rate "$1" "$WARM_UP" $((warm_backlog - WARM_UP))
	end_run
}

measure_warm_process() {
	local prepared=MaxAutoPrepare=20
	forget_events
	send_events order "$warm_backlog" "$AGGREGATES"
	each_round in_turns 'from_warm_process floor inbox' 'from_warm_process warm queue' \
		"from_warm_process prepared_floor inbox $prepared" "from_warm_process prepared queue $prepared"
	record_ratios ratio_warm warm floor
	record_ratios ratio_prepared prepared prepared_floor
	record_ratios ratio_first warm_first floor_first
}

run_dotnet_queues() {
	short_backlog=$(pick 1000 3000 20000)
	warm_backlog=$((WARM_UP + $(pick 1000 6000 20000)))
	install_release
	build_handlers
	send_backlogs
	each_round in_turns "${rate_turns[@]}"
	finish_rates
	measure_warm_process
	start_both_versions
	steady_events=$COMPILING_EVENTS go_live release released "$CONCURRENCY"
	steady_events=$COMPILING_EVENTS go_live tree queue "$CONCURRENCY"
	measure_idle_servers
	measure_latency release tree
}

report_warm_process() {
	cat <<-TEXT
		**A running service.** $CONCURRENCY handlers take single messages from a filled queue.
		A process is warm after $WARM_UP messages, and the next $((warm_backlog - WARM_UP)) are counted.
		"The inbox alone" has the same context and handler, has the messages in memory, and calls \`inbox_accept()\`.

	TEXT
	table_head '' messages/s 'the inbox alone' '/ the inbox alone'
	table_row 'a warm process' "$(spread warm)" "$(spread floor)" "$(spread ratio_warm 2)"
	table_row "the same with \`Max Auto Prepare=20\`" "$(spread prepared)" "$(spread prepared_floor)" \
		"$(spread ratio_prepared 2)"
	table_row "the first $FIRST_MESSAGES messages of a process" "$(spread warm_first)" "$(spread floor_first)" \
		"$(spread ratio_first 2)"
	target 'warm single messages / the inbox alone' ratio_warm at_least 0.5
	target 'the same with Max Auto Prepare' ratio_prepared at_least 0.6
}

report_dotnet_queues() {
	cat <<-TEXT
		## dotnet-queues: handlers in .NET

		Events have about 256 bytes of JSON. Each [handler](../docs/dotnet.md#handle-an-event) uses EF Core, and inserts one row.

	TEXT
	report_warm_process
	describe_rates Consumer.cs
	printf '%s\n\n' 'These rates include the time in which a new process compiles its code.'
	rates_table
	report_slow_handlers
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
