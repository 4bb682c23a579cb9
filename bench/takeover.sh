# shellcheck shell=bash disable=SC2154,SC2034
# Replays by a sidecar that has taken over from another one. This is a part of sections/bridge.sh.
# The first sidecar publishes the ranges "tenth" and "source". The second one publishes "log", and replays all three.

# shellcheck source=bench/sections/replay.sh
. "$WORK/src/bench/sections/replay.sh"

# publish_range NAME EVENTS: leaves the arguments that select these events in ${ranges[NAME]}.
publish_range() {
	local from
	from=$(sql -c 'SELECT clock_timestamp()')
	enqueue_numbered fresh "$2"
	ranges[$1]="from_time => '$from', to_time => '$(sql -c 'SELECT clock_timestamp()')'"
	wait_on_source fresh 3d >/dev/null
}

# watch_replay: prints the most private memory that the next replay's worker was seen to have, in kB.
watch_replay() {
	local worker="FROM pg_stat_activity WHERE backend_type = 'outbox replay'" pid
	pid=$(at_sidecar two sql -c "SET statement_timeout = '1min'" \
		-c "DO \$\$BEGIN WHILE NOT EXISTS (SELECT $worker) LOOP PERFORM pg_sleep(0.005); COMMIT; END LOOP; END\$\$" \
		-c "SELECT pid $worker")
	watch_memory "$pid" "$WORK/memory" 0.05
	cat "$WORK/memory"
}

# replay_range NAME EVENTS: into an empty stream.
replay_range() {
	local watcher
	quietly "$natstool" create AGAIN 'again.>'
	watch_replay >"$WORK/replay.kb" &
	watcher=$!
	at_sidecar two replay_all "target_prefix => 'again', ${ranges[$1]}" AGAIN
	wait "$watcher"
	[ "$(value_of messages "$("$natstool" info AGAIN)")" = "$2" ] || die "the replay of $1 has not sent its $2 events"
	quietly "$natstool" delete AGAIN
	record "replay_$1" "$rate"
	record "replay_$1_mb" "$(divide "$(cat "$WORK/replay.kb")" 1024 1)"
}

compare_replays() {
	local -A ranges
	replayed=$(pick 20000 200000 1000000)
	new_source fresh
	fresh_stream
	deploy one fresh 3d
	wait_until_ready one
	publish_range tenth $((replayed / 10))
	publish_range source "$replayed"
	deploy two fresh 3d
	wait_until_ready two
	retire one
	at_sidecar two wait_for 60 "SELECT state = 'active' FROM outbox.bridge_status" || die 'no sidecar has taken over'
	publish_range log "$replayed"
	each_round in_turns "replay_range log $replayed" "replay_range source $replayed" "replay_range tenth $((replayed / 10))"
	retire two
	record_ratios ratio_replay replay_source replay_log
	record_ratios ratio_replay_mb replay_source_mb replay_tenth_mb
}

report_replays() {
	cat <<-TEXT

		**A replay after a takeover.** A sidecar that began with an empty directory replays its own events from its log,
		and its predecessor's from the source. The time includes counting the events.

	TEXT
	table_head '' events/s "the worker's private memory, MB"
	table_row "$replayed events from the log" "$(spread replay_log)" "$(spread replay_log_mb 1)"
	table_row "$replayed events from the source" "$(spread replay_source)" "$(spread replay_source_mb 1)"
	table_row "$((replayed / 10)) events from the source" "$(spread replay_tenth)" "$(spread replay_tenth_mb 1)"
	table_row 'source / log' "$(spread ratio_replay 2)" ''
	table_row "$replayed / $((replayed / 10)) events" '' "$(spread ratio_replay_mb 2)"
	target 'a replay from the source / from the log' ratio_replay at_least 0.5
	target 'its memory at ten times the events' ratio_replay_mb at_most 1.2
}
