# shellcheck shell=bash disable=SC2154,SC2034
# The batches of queues-shared, which deadlock, with the library of clients/python.

# shellcheck source=clients/typescript/bench/queues-shared.sh
. "$WORK/src/clients/typescript/bench/queues-shared.sh"
# shellcheck source=clients/python/bench/python-queues.sh
. "$WORK/src/clients/python/bench/python-queues.sh"

run_python_shared() {
	local client turns=()
	install_python
	prepare_shared_rows
	for client in "${CLIENTS[@]}"; do
		turns+=("with_shared_rows ${client}_singly queue $client" "with_shared_rows ${client}_shared batches $client")
	done
	each_round in_turns "${turns[@]}"
	for client in "${CLIENTS[@]}"; do
		record_ratios "${client}_ratio" "${client}_singly" "${client}_shared"
	done
}

report_python_shared() {
	cat <<-TEXT
		## python-shared: batches that share rows, in Python

		Each of $ORDERS orders changes one of $PRODUCTS products after $ORDER_MS ms. The workers have their default options.

	TEXT
	table_head '' "${CLIENTS[@]}"
	client_row 'orders/s singly' singly
	client_row 'orders/s in batches' shared
	client_row deadlocks shared_deadlocks
	goal_row 'shared rows: time in batches / singly' ratio at_most 1.5
}
