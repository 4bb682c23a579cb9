# shellcheck shell=bash disable=SC2154,SC2034
# The bridge with a larger backlog, with many kept events on its source, and under a held snapshot.

# shellcheck source=bench/sections/bridge.sh
. "$WORK/src/bench/sections/bridge.sh"

# The transaction has an id as well as a snapshot, so it holds back both vacuum and the oldest running id.
drain_under_snapshot() {
	local holder
	new_small 0
	PGAPPNAME=holder sql -d small -c 'BEGIN ISOLATION LEVEL REPEATABLE READ' -c 'SELECT pg_current_xact_id()' \
		-c 'SELECT pg_sleep(3600)' >/dev/null 2>&1 &
	holder="FROM pg_stat_activity WHERE application_name = 'holder' AND backend_xid IS NOT NULL"
	wait_for 30 "SELECT count(*) = 1 $holder" || die 'no snapshot is held'
	drain_side held small "$events"
	sql -o /dev/null -c "SELECT pg_terminate_backend(pid) $holder"
}

# It takes as long as all other drains together, so it has at most three turns.
drain_large() { [ "$round" -gt 3 ] || drain_small large 0 $((10 * events)); }

run_bridge_growth() {
	local figure
	finished=$(pick 20000 1000000 1000000)
	fresh_postgres "shared_preload_libraries = ''"
	set_up_bridge
	set_up_sides "$finished"
	hold alone
	each_round in_turns "drain_small bridge 0 $events" drain_under_snapshot drain_large \
		"drain_small untrimmed 3d $events" "drain_side kept large $events"
	stop_sidecar
	each_round in_turns 'first_event fresh' 'first_event large'
	record_ratios ratio_start large_start_s fresh_start_s
	record_ratios ratio_large large bridge
	record_ratios ratio_held held bridge
	record_ratios ratio_kept kept untrimmed
	for figure in large kept held; do
		figures["memory"]+=${figures[${figure}_mb]}
	done
	record most_mb "$(highest memory)"
}

report_bridge_growth() {
	cat <<-TEXT
		## bridge-growth: the bridge on a large source

		A drain has $events events of 256 bytes, and lasts until the source has trimmed them.
		Without trimming, it lasts until the source has recorded the last one as published.

	TEXT
	table_head drain events/s "the worker's private memory, MB"
	table_row usual "$(spread bridge)" "$(spread bridge_mb 1)"
	table_row 'ten times the backlog' "$(spread large)" "$(spread large_mb 1)"
	table_row 'without trimming' "$(spread untrimmed)" "$(spread untrimmed_mb 1)"
	table_row "without trimming, beside $finished kept events" "$(spread kept)" "$(spread kept_mb 1)"
	table_row 'a held snapshot on the source' "$(spread held)" "$(spread held_mb 1)"
	printf '\nA new sidecar publishes its first event after %s s, and with %s kept events on the source after %s s.\n' \
		"$(spread fresh_start_s 2)" "$finished" "$(spread large_start_s 2)"
	target "a new sidecar's first event, with $finished kept events / none" ratio_start at_most 1.5
	target 'drain with ten times the backlog / usual' ratio_large at_least 0.8
	target "drain with $finished kept events / none" ratio_kept at_least 0.8
	target 'drain with a held snapshot / usual' ratio_held at_least 0.8
	target "the worker's memory, highest, MB" most_mb at_most 64 1
}
