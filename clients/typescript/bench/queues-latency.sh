# shellcheck shell=bash disable=SC2154,SC2034
# One figure of the section "queues" by itself: a lone event's latency beside graphile-worker's.

# shellcheck source=clients/typescript/bench/queues.sh
. "$WORK/src/clients/typescript/bench/queues.sh"

# run_queues_latency [KIND]: the kind is that of start_consumer.
# shellcheck disable=SC2120
run_queues_latency() {
	local site
	install_handlers
	start_tree
	go_live tree "${1:-queue}" "$CONCURRENCY"
	go_live_with_graphile
	rounds=$few_rounds each_round latency_round tree graphile
	for site in tree graphile; do
		consumer=${consumers[$site]}
		stop_consumer
	done
	record_latency_ratios
}

report_queues_latency() {
	printf '%s\n\n' '## queues-latency: from the commit of an event to the commit of its effect'
	describe_latency
	printf '%s\n\n' "There are $few_rounds rounds."
	latency_head
	latency_row 'this commit' tree
	report_graphile_latency
}
