# shellcheck shell=bash disable=SC2154,SC2034
# From NATS to the effect in .NET, with a handler that waits: the package's handlers on a queue, and Consumer.cs.
# With a handler that does not wait, it compares the package with that of the last release.

# shellcheck source=scripts/dotnet.sh
. "$WORK/src/scripts/dotnet.sh"
# shellcheck source=bench/queues/effects.sh
. "$WORK/src/bench/queues/effects.sh"

# This replaces the function of effects.sh, which starts Node. The kind "released" is a queue with the last release.
start_consumer() {
	local program kind=${1/released/queue}
	program=$(assembly Handlers)
	[ "$1" != released ] || program=$WORK/dotnet-released/bin/Handlers/release/Handlers.dll
	[ "$kind" != queue ] || sql -o /dev/null -c "SELECT outbox.subscribe_queue('OUTBOX', '$durable')"
	dotnet "$program" "Host=127.0.0.1;Port=$PG_PORT;Username=postgres" "$NATS_URL" "$durable" "$kind" "$2" &
	consumer=$!
}

# count_round_trips FIGURE CONSUMER...: for each message, without the handler's own. Each request fits into one segment
# of TCP, so the kernel has counted them. The consumer is frozen before it is idle.
count_round_trips() {
	local segments
	begin_run
	start_consumer "${@:2}"
	wait_for_effects $((events / 2))
	kill -STOP "$consumer"
	segments=$(ss -HOtinp "dport = :$PG_PORT" | grep "pid=$consumer," | grep -o 'data_segs_out:[0-9]*' |
		awk -F: '{ sum += $2 } END { print sum }')
	stop_consumer
	record "$1" "$(sql -c "SELECT round($segments.0 / count(*) - 1, 2) FROM effects")"
}

run_dotnet_queues() {
	events=$(pick 1000 10000 30000)
	direct_events=$(pick 50 300 1000)
	need_dotnet
	build_dotnet bench/dotnet-queues
	read -r release _ <"$ROOT/sql/update/RELEASED"
	quietly "$ROOT/test/dotnet-contract/build-released.sh" "$WORK/dotnet-released" "$WORK/src/bench/dotnet-queues"
	fresh_postgres
	new_database postgres
	create_effects
	send_events "$events" "$AGGREGATES"
	each_round in_turns "from_nats direct 10 $direct_events direct 25" "from_nats queue 10 $events queue 32"
	each_round in_turns "from_nats released 0 $events released 8" "from_nats tree 0 $events queue 8"
	count_round_trips released_trips released 8
	count_round_trips tree_trips queue 8
	begin_run
	record_ratios ratio queue direct
	record_ratios rate_ratio tree released
	record_ratios trips_ratio tree_trips released_trips
}

report_dotnet_queues() {
	cat <<-TEXT
		## dotnet-queues: handlers in .NET

		From NATS to the effect, with [a handler](../docs/dotnet.md#consume) that waits 10 ms and inserts a row. The stream has $events events over $AGGREGATES aggregates.
		Each round starts a new process. The direct consumer is timed over its first $direct_events events.

	TEXT
	table_head '' events/s 'of the direct consumer'
	table_row 'Consumer.cs, with batches of 25' "$(spread direct)" ''
	table_row 'a queue, with a concurrency of 32' "$(spread queue)" "$(spread ratio 1)"
	target 'rate from NATS with a handler of 10 ms in .NET / Consumer.cs' ratio at_least 5
	printf '\n%s\n\n' 'This handler does not wait, and the concurrency is 8. Its own round trip is not counted.'
	table_head library events/s 'round trips for an event'
	table_row "$release" "$(spread released)" "$(median released_trips 2)"
	table_row 'this tree, with a typed handler and a timeout' "$(spread tree)" "$(median tree_trips 2)"
	target "rate of a queue in .NET / the library of $release" rate_ratio at_least 0.9
	target "round trips for a message in .NET / the library of $release" trips_ratio at_most 1
}
