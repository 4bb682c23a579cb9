# shellcheck shell=bash disable=SC2154,SC2034
# The section "queues-latency" with bare.mjs in place of the library. It shows how much of the latency is the library's.

# shellcheck source=clients/typescript/bench/queues-latency.sh
. "$WORK/src/clients/typescript/bench/queues-latency.sh"

run_queues_floor() { run_queues_latency bare; }

report_queues_floor() {
	printf '%s\n\n' '## queues-floor: the latency of a worker without a library'
	describe_latency
	printf '%s\n\n' "There are $few_rounds rounds."
	latency_head
	latency_row 'the bare loop' tree
	latency_row graphile-worker graphile
	ratio_row 'the bare loop / graphile-worker' ratio_graphile
}
