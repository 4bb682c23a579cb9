# shellcheck shell=bash disable=SC2154,SC2034
# Batches that deadlock, with the library of clients/typescript. Each order changes one of a few products.
# The batch handler does so in the order of its messages, and does not sort them.

# shellcheck source=bench/queues/effects.sh
. "$WORK/src/bench/queues/effects.sh"

ORDERS=800
PRODUCTS=50
ORDER_MS=10

count_deadlocks() { grep -c 'ERROR:  deadlock detected' "$PG_DATA/server.log" || true; }

# with_shared_rows FIGURE KIND [CLIENT]: records the rate, and the deadlocks in the server's log.
with_shared_rows() {
	local before
	before=$(count_deadlocks)
	from_nats "$1" order "$ORDERS" "${@:2}" 0
	record "$1_deadlocks" $(($(count_deadlocks) - before))
}

prepare_shared_rows() {
	start_tree
	sql <<-SQL
		CREATE TABLE stock AS SELECT product, 0 AS sold FROM generate_series(0, $PRODUCTS - 1) product;
		CREATE OR REPLACE FUNCTION add_revenue(consumer text, amount numeric) RETURNS void LANGUAGE plpgsql AS \$\$
		BEGIN
			PERFORM pg_sleep($ORDER_MS / 1000.0);
			UPDATE stock SET sold = sold + 1 WHERE product = abs(hashint4(amount::integer) % $PRODUCTS);
			INSERT INTO effects VALUES (amount);
		END \$\$;
	SQL
	send_events order "$ORDERS" "$ORDERS"
}

run_queues_shared() {
	install_handlers
	prepare_shared_rows
	each_round in_turns 'with_shared_rows singly queue' 'with_shared_rows shared batches'
	record_ratios ratio singly shared
}

report_queues_shared() {
	cat <<-TEXT
		## queues-shared: batches that share rows

		Each of $ORDERS orders changes one of $PRODUCTS products after $ORDER_MS ms. The workers have their default options.

	TEXT
	table_head 'orders/s singly' 'in batches' deadlocks 'time in batches / singly'
	table_row "$(spread singly)" "$(spread shared)" "$(spread shared_deadlocks)" "$(spread ratio 2)"
	target 'shared rows: time in batches / singly' ratio at_most 1.5
}
