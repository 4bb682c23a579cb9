# shellcheck shell=bash disable=SC2154,SC2034
# One figure of the section "queues" by itself: the rate of single messages beside graphile-worker's.

# shellcheck source=clients/typescript/bench/queues.sh
. "$WORK/src/clients/typescript/bench/queues.sh"

run_queues_single() {
	events=$(pick 2000 12000 50000)
	install_handlers
	prepare_table
	tune_graphile
	each_round in_turns 'from_table queue' "from_table graphile ${settings[graphile]}"
	record_ratios ratio_graphile queue graphile
}

report_queues_single() {
	printf '%s\n\n' '## queues-single: single messages from a filled table'
	contestants_head
	contestant_row queue queue
	graphile_row
	graphile_target
}
