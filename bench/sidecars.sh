# shellcheck shell=bash disable=SC2154,SC2034
# What a sidecar costs its source, against the last release. This is a part of sections/bridge.sh. The sides "release"
# and "tree" are databases of the source's server, each with the kit and a sidecar of its version.

RATES=(20 200)
# An idle sidecar renews its receipt at least once in this time.
IDLE_SECONDS=10

root_of() { [ "$1" != release ] || echo "$WORK/before"; }

# sessions_cpu_ns CONDITION: what these processes of pg_stat_activity have used.
sessions_cpu_ns() {
	sql -c "SELECT sum(split_part(pg_read_file(format('/proc/%s/schedstat', pid)), ' ', 1)::bigint)
		FROM pg_stat_activity WHERE $1"
}

# source_cpu_ns SIDE: what the sidecar's session has used on the source.
source_cpu_ns() { sessions_cpu_ns "usename = 'sidecar' AND datname = '$1'"; }

# source_counters SIDE: prints the time in nanoseconds, that CPU time, and the bytes that the source has sent to the
# sidecar and received from it.
source_counters() {
	local port
	port=$(sql -c "SELECT client_port FROM pg_stat_activity WHERE usename = 'sidecar' AND datname = '$1'")
	line=$(ss -Htin "src 127.0.0.1:$source_port and dst 127.0.0.1:$port" | tr : =)
	echo "$(date +%s%N) $(source_cpu_ns "$1") $(value_of bytes_acked "$line") $(value_of bytes_received "$line")"
}

# record_load SIDE CASE COUNTERS: what the sidecar has cost since those counters were read.
record_load() {
	local percent bytes gb
	read -r percent bytes gb < <(awk '{ seconds = ($5 - $1) / 1e9; sent = ($7 - $3) / seconds
		printf "%.2f %.0f %.1f\n", ($6 - $2) / seconds / 1e7, sent + ($8 - $4) / seconds, sent * 30 * 86400 / 1e9 }' \
		<<<"$3 $(source_counters "$1")")
	record "$1_percent_$2" "$percent"
	[ "$2" = idle ] || return 0
	record "$1_idle_bytes" "$bytes"
	record "$1_idle_gb" "$gb"
}

# Both sides idle at once, because the machine's speed drifts. The workers first reach their longest nap.
watch_idle_sources() {
	local of_release of_tree
	sleep 2
	of_release=$(source_counters release)
	of_tree=$(source_counters tree)
	sleep "$IDLE_SECONDS"
	record_load release idle "$of_release"
	record_load tree idle "$of_tree"
}

# load_at_rate SIDE RATE: within a round, the events of both sides come at the same random moments.
load_at_rate() {
	local before
	start_counting "$1"
	before=$(source_counters "$1")
	send "$1" -R "$2" -T "$(pick 2 5 10)" --random-seed="$round"
	record_load "$1" "$2" "$before"
	check_arrivals "$1" "$(wc -l <"$sent")" --log "$sent"
	record "$1_ms_$2" "$(divide "$(value_of p50_us "$line")" 1000 3)"
	record "$1_p99_ms_$2" "$(divide "$(value_of p99_us "$line")" 1000 3)"
}

# start_version SIDE KEEP
start_version() {
	new_source "$1" "$(root_of "$1")"
	on "$1" sql -c 'VACUUM ANALYZE'
	deploy "$1" "$1" "$2" "$(root_of "$1")"
	wait_until_ready "$1"
}

# The first events let the sidecar's session make its plans.
start_warm() {
	start_version "$1" 3d
	send "$1" -t 20
	wait_on_source "$1" 3d >/dev/null
}

# at_sidecar NAME COMMAND...: in the database of a sidecar that deploy has started.
at_sidecar() { PGHOST=$WORK/$1 PGPORT=5432 PGDATABASE=postgres "${@:2}"; }

bridge_pid() { at_sidecar "$1" sql -c "SELECT pid FROM pg_stat_activity WHERE backend_type = 'outbox bridge'"; }

# all_cpu_us SIDE: what the sidecar's session on the source, the sidecar and NATS have used.
all_cpu_us() { echo $(($(source_cpu_ns "$1") / 1000 + $(family_cpu_us "${pids[$1]}") + $(cpu_us "$NATS_PID"))); }

# drain_version SIDE: the bridge's worker is stopped while the backlog grows. The time counts as in drain_side.
drain_version() {
	local worker before end
	fresh_stream
	start_version "$1" 0
	worker=$(bridge_pid "$1")
	kill -STOP "$worker"
	enqueue_numbered "$1" "$backlog"
	before=$(all_cpu_us "$1")
	kill -CONT "$worker"
	end=$(wait_on_source "$1" 0)
	record "$1_drain_us" "$(divide $(($(all_cpu_us "$1") - before)) "$backlog")"
	check_arrivals "$1" "$backlog"
	record "$1_drain" $((backlog * 1000000 / (end - $(value_of first_us "$line"))))
	retire "$1"
}

# No other sidecar may run meanwhile.
compare_sidecars() {
	local rate figure
	backlog=$(pick 2000 50000 100000)
	install_release
	each_round in_turns 'drain_version release' 'drain_version tree'
	start_warm release
	start_warm tree
	watch_idle_sources
	for rate in "${RATES[@]}"; do
		each_round in_turns "load_at_rate release $rate" "load_at_rate tree $rate"
	done
	retire release tree
	for figure in drain drain_us p99_ms_200 percent_idle idle_bytes idle_gb "${RATES[@]/#/percent_}" "${RATES[@]/#/ms_}"; do
		record_ratios "ratio_$figure" "tree_$figure" "release_$figure"
	done
}

# single_row TEXT FIGURE [DECIMALS]: as compare_row, of a figure that is measured once.
single_row() {
	table_row "$1" "$(median "release_$2" "${3:-0}")" "$(median "tree_$2" "${3:-0}")" "$(median "ratio_$2" 2)"
}

report_sidecars() {
	local rate
	cat <<-TEXT

		**The load on the source.** The CPU time is that of the sidecar's session there. An idle source was watched
		once, for $IDLE_SECONDS s. Its traffic is counted without the headers of TCP.

	TEXT
	table_head '' "release $release" 'this commit' ratio
	for rate in "${RATES[@]}"; do
		compare_row "$rate events/s: CPU time, % of a core" "percent_$rate" 1
		compare_row "$rate events/s: commit to stream, median, ms" "ms_$rate" 1
	done
	compare_row '200 events/s: commit to stream, 99th percentile, ms' p99_ms_200 1
	single_row 'idle: CPU time, % of a core' percent_idle 1
	single_row 'idle: traffic in both directions, bytes/s' idle_bytes
	single_row 'idle: what the source sends, GB a month' idle_gb 1
	compare_row "a backlog of $backlog: drain, events/s" drain
	compare_row 'the same: CPU time of the source, the sidecar and NATS, us an event' drain_us 1
	target "an idle source's CPU time / release $release" ratio_percent_idle at_most 1.05
	target "the source's CPU time at 200/s / release $release" ratio_percent_200 at_most 1.05
	target "drain / release $release" ratio_drain at_least 0.9
}
