# shellcheck shell=bash disable=SC2154,SC2034
# Consumers without a backlog: their latency, and what they cost while they are idle. It needs effects.sh.
#
# The consumers of all sites run at once. Each site has a type of aggregates of its own, so only one of them is busy.

LIVE_RATE=200
# A turn at that rate begins with events that are not counted.
STEADY_WARM_UP=50
steady_events=$(pick 100 400 2000)
sparse_events=$(pick 3 12 60)
# A listener renews its call every 10 seconds.
idle_seconds=$(pick 10 20 60)
declare -A consumers=()

# The direct consumer has a fixed filter.
type_of() { if [ "$1" = direct ]; then echo order; else echo "$1"; fi; }

# start_traffic RATE: events of the type "order", until stop_traffic.
start_traffic() {
	pgbench -n -M prepared -R "$1" -T 600 -f - <<<"SELECT send('order', $AGGREGATES)" &>/dev/null &
	writer=$!
}

stop_traffic() {
	kill "$writer" || die 'the traffic has ended by itself'
	wait "$writer" || true
	wait_for 30 "SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name = 'pgbench'" ||
		die 'the traffic does not end'
}

# ------------------------------------------------------------------ latency

# send_steadily SITE
send_steadily() {
	echo "SELECT send('$(type_of "$1")', $AGGREGATES)" >"$WORK/send.sql"
	at "$1" run_pgbench "$WORK/send.sql" 1 -R "$LIVE_RATE" -t $((STEADY_WARM_UP + steady_events))
}

# send_sparsely SITE START: an event in each second from that time on. Its random delay meets all moments of a poll.
send_sparsely() {
	local i
	for ((i = 0; i < sparse_events; i++)); do
		echo "SELECT pg_sleep_until(to_timestamp($2 + $i + random() / 10));"
		echo "SELECT send('$(type_of "$1")', $AGGREGATES);"
	done | at "$1" sql -o /dev/null
}

# wait_until_handled SITE
wait_until_handled() {
	at "$1" wait_for_effects "$(at "$1" sql -c 'SELECT count(*) FROM events')"
	at "$1" check_effects "$1"
}

# record_latency FIGURE FRACTION EVENTS: that percentile of the last events, in milliseconds.
record_latency() {
	local ms
	ms=$(sql -c "
		SELECT round(1000 * extract(epoch FROM percentile_cont($2) WITHIN GROUP (
			ORDER BY pg_xact_commit_timestamp(e.xmin) - pg_xact_commit_timestamp(s.xmin))), 2)
		FROM (SELECT xmin, n FROM events ORDER BY n DESC LIMIT $3) s JOIN effects e USING (n)")
	record "$1" "$ms"
}

# go_live SITE CONSUMER...: starts the consumer and warms it up. The site and the stream have no events of its type.
go_live() {
	at "$1" begin_run
	[[ $2 == direct || $2 == graphile ]] || at "$1" subscribe OUTBOX "outbox.$1.>"
	at "$1" start_consumer "${@:2}"
	consumers[$1]=$consumer
	send_steadily "$1"
	wait_until_handled "$1"
}

# Prints the ticks for which the machine's cores have been idle, and all their ticks.
machine_ticks() { awk '$1 == "cpu" { for (i = 2; i <= 9; i++) all += $i; print $5 + $6, all }' /proc/stat; }

# steady_turn SITE
steady_turn() {
	local idle_before all_before idle all
	read -r idle_before all_before < <(machine_ticks)
	send_steadily "$1"
	read -r idle all < <(machine_ticks)
	record "$1_busy" $((100 - 100 * (idle - idle_before) / (all - all_before)))
	wait_until_handled "$1"
	at "$1" record_latency "$1_steady" 0.5 "$steady_events"
	at "$1" record_latency "$1_p99" 0.99 "$steady_events"
}

# sparse_turns SITE...: they share the wait, and each has its own part of every second.
sparse_turns() {
	local site sender start=$((EPOCHSECONDS + 1))
	local -a senders=()
	for site; do
		send_sparsely "$site" "$start + ${#senders[@]}.0 / $#" &
		senders+=($!)
	done
	for sender in "${senders[@]}"; do
		wait "$sender"
	done
	sleep 0.2
	for site; do
		wait_until_handled "$site"
		at "$site" record_latency "${site}_sparse" 0.5 "$sparse_events"
	done
}

latency_round() {
	in_turns "${@/#/steady_turn }"
	sparse_turns "$@"
}

# measure_latency SITE...: two of them are "release" and "tree". It ends their consumers.
measure_latency() {
	local site
	each_round latency_round "$@"
	for site; do
		consumer=${consumers[$site]}
		stop_consumer
	done
	record_ratios ratio_sparse tree_sparse release_sparse
	record_ratios ratio_steady tree_steady release_steady
}

describe_latency() {
	cat <<-TEXT
		A round has $steady_events events at $LIVE_RATE a second for each contestant in turn.
		Then each gets $sparse_events at one a second.
		For those, the contestants run at once, and each has its own part of every second.
	TEXT
}

latency_head() {
	table_head ms 'median at 1 event/s' "median at $LIVE_RATE events/s" "p99 at $LIVE_RATE events/s" \
		'CPU in use at that rate, %'
}

# latency_row TEXT SITE
latency_row() {
	table_row "$1" "$(spread "$2_sparse" 1)" "$(spread "$2_steady" 1)" "$(spread "$2_p99" 1)" "$(spread "$2_busy")"
}

# ratio_row TEXT RATIO
ratio_row() { table_row "$1" "$(spread "$2_sparse" 2)" "$(spread "$2_steady" 2)" '' ''; }

# latency_targets OTHER RATIO GOAL
latency_targets() {
	target "median latency at 1 event/s / $1" "$2_sparse" at_most "$3"
	target "median latency at $LIVE_RATE events/s / $1" "$2_steady" at_most "$3"
}

# --------------------------------------------------------------------- idle

# server_threads SITE: prints a line for each thread of its server, with a name and its nanoseconds of CPU time.
server_threads() {
	local postmaster pid
	read -r postmaster <"${hosts[$1]}/postmaster.pid"
	for pid in "$postmaster" $(<"/proc/$postmaster/task/$postmaster/children"); do
		grep -Hso '^[0-9]*' "/proc/$pid"/task/*/schedstat || true
	done
}

# Each server has one database, with one queue and one live worker. Both idle at once, as the machine's speed drifts.
measure_idle_servers() {
	local site
	# A worker needs this time to reach its longest sleep.
	sleep 8
	for site in release tree; do
		server_threads "$site" >"$WORK/threads.$site"
	done
	sleep "$idle_seconds"
	for site in release tree; do
		record "${site}_idle_ms" "$(server_threads "$site" | awk -F: -v seconds="$idle_seconds" '
			NR == FNR { before[$1] = $2; next }
			{ used += $2 - before[$1] }
			END { printf "%.3f", used / 1e6 / seconds }' "$WORK/threads.$site" -)"
	done
	record_ratios ratio_idle tree_idle_ms release_idle_ms
}

report_idle_servers() {
	cat <<-TEXT

		**An idle server** with one queue and one worker uses $(median tree_idle_ms 1) ms of CPU time a second.
		With $release it uses $(median release_idle_ms 1), and the ratio is $(median ratio_idle 2).
		Both were watched once, for the same $idle_seconds s. Processes that ended in that time are not counted.
	TEXT
	target "the idle server's CPU time / $release" ratio_idle at_most 1.2
}
