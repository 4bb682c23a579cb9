# shellcheck shell=bash disable=SC2154,SC2034
# The WAL that an event writes on a bridge's source, against the last release.

# shellcheck source=bench/sections/before.sh
. "$WORK/src/bench/sections/before.sh"
# shellcheck source=bench/sections/bridge.sh
. "$WORK/src/bench/sections/bridge.sh"

run_bridge_before() {
	install_release
	fresh_postgres "shared_preload_libraries = ''"
	set_up_bridge
	each_round in_turns 'source_wal tree' "source_wal release $WORK/before"
	record_ratios ratio_steady_wal tree_steady_wal release_steady_wal
	record_ratios ratio_bulk_wal tree_bulk_wal release_bulk_wal
}

report_bridge_before() {
	printf '## bridge-before: WAL on the source, against release %s\n\n' "$release"
	table_head 'bytes for each event, from enqueue to trim' "release $release" 'this commit' ratio
	compare_row 'single events at 500/s' steady_wal
	compare_row '1,000 events in a transaction' bulk_wal
	target "WAL on the source at 500/s / release $release" ratio_steady_wal at_most 1.15
	target "WAL on the source in bulk / release $release" ratio_bulk_wal at_most 1.15
}
