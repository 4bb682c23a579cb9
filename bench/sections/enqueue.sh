# shellcheck shell=bash disable=SC2154,SC2034
# A business transaction (an UPDATE and an INSERT) with outbox.enqueue(), the
# same with a hand-written INSERT into a plain outbox table, and the same with
# neither, from which the WAL of the event alone follows. Nobody publishes
# meanwhile, on either side.
#
# The two differ by less than the machine does from one second to the next. So they
# take turns within one run of pgbench, all clients together, by the clock.

CLIENTS=(1 4 16)
# Out of step with what a machine does every 100 ms, such as to pause a guest that has used up
# its share: with 40, one of two equal statements came out 15 % faster than the other.
TURNS_A_SECOND=46

# An order as shops send it.
ORDER='{"order_id": "5b0c1f6e-6f0e-4c0e-9d5b-0d6a3c1e7a42", "customer": {"id": 482913, "name": "Maria Keller", "email": "maria.keller@example.com"}, "placed_at": "2026-11-30T10:15:27.481Z", "currency": "EUR", "shipping_address": {"street": "Hauptstrasse 118", "city": "Berlin", "postcode": "10115", "country": "DE"}, "lines": [{"sku": "B48213", "name": "Espresso cup", "quantity": 2, "price": 14.50}, {"sku": "C1093", "name": "Wool blanket", "quantity": 1, "price": 89.00}, {"sku": "A77120", "name": "LED desk lamp", "quantity": 1, "price": 47.95}, {"sku": "F20418", "name": "Notebook A5 dotted", "quantity": 4, "price": 6.20}, {"sku": "D55310", "name": "USB-C cable 2 m", "quantity": 1, "price": 12.90}], "total": 203.65, "payment": {"method": "card", "reference": "ch_3PqL8kJ2eZvKYlo2C1f0Xb7t"}, "note": "Please leave the parcel with the neighbour on the second floor."}'

make_business() {
	sql <<-'SQL'
		CREATE TABLE account (id integer PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 50);
		INSERT INTO account SELECT i, 0 FROM generate_series(1, 100000) i;
		CREATE TABLE entry (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, account integer NOT NULL, amount integer NOT NULL);
		VACUUM ANALYZE account;
	SQL
}

# write_script NAME STATEMENT [END-OF-THE-UPDATE]
write_script() {
	cat >"$WORK/$1.sql" <<-SQL
		\set a random(1, 100000)
		BEGIN;
		UPDATE account SET balance = balance + 5 WHERE id = :a${3:-;}
		INSERT INTO entry (account, amount) VALUES (:a, 5);
		$2
		COMMIT;
	SQL
}

# A server with both outbox tables, and the scripts plain, outbox and turns.
begin_business() {
	local plain="INSERT INTO plain_outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('account', :a::text, 'account.changed', :payload);"
	local outbox="SELECT outbox.enqueue('account', :a::text, 'account.changed', :payload);"
	fresh_postgres 'outbox.workers = 0' 'autovacuum = off'
	sql -c 'CREATE EXTENSION outbox'
	make_business
	make_plain_table
	write_script plain "$plain"
	write_script outbox "$outbox"
	write_script turns "$(printf '%s\n' '\if :turn' "$outbox" '\else' "$plain" '\endif')" \
		" RETURNING (date_part('epoch', now()) * $TURNS_A_SECOND)::bigint % 2 AS turn \\gset"
}

enqueued() { sql -c 'SELECT last_value FROM outbox.position'; }

# run_turns CLIENTS: each has half of the time.
run_turns() {
	local ours
	ours=$(enqueued)
	run_pgbench "$WORK/turns.sql" "$1" -T "$run_seconds"
	ours=$(($(enqueued) - ours))
	record "outbox_$1" "$(divide $((2 * ours)) "$run_seconds")"
	record "plain_$1" "$(divide $((2 * (transactions - ours))) "$run_seconds")"
}

# measure_wal VARIANT [order]: WAL of so many transactions, without the full-page
# images that depend on how long ago the last checkpoint was.
measure_wal() {
	local before payload=$JSON_PAYLOAD
	[ $# = 1 ] || payload=$ORDER
	before=$(wal_position)
	run_pgbench "$WORK/$1.sql" 4 -t "$wal_transactions" -D "payload=$payload"
	record "$1_${2:+$2_}wal" "$(divide "$(($(wal_position) - before))" "$transactions" 1)"
}

full_page_writes() {
	sql -c "ALTER SYSTEM SET full_page_writes = $1" -c 'SELECT pg_reload_conf()' >/dev/null
	# The checkpointer tells the others.
	wait_for 30 "SELECT setting = '$1' FROM pg_settings WHERE name = 'full_page_writes'"
	sql -c CHECKPOINT
}

enqueue_round() {
	local clients
	for clients in "${CLIENTS[@]}"; do
		run_turns "$clients"
	done
	run_pgbench "$WORK/none.sql" 4 -T 1
	record none_4 "$tps"
}

run_enqueue() {
	local clients variant payload
	run_seconds=$(pick 2 3 12)
	wal_transactions=$(pick 500 2000 5000)
	begin_business
	write_script none ''
	# What is written in full after a checkpoint is written here.
	run_pgbench "$WORK/turns.sql" 4 -T 2
	each_round enqueue_round
	full_page_writes off
	# Once: it hardly varies.
	for variant in none plain outbox 'plain order' 'outbox order'; do
		# shellcheck disable=SC2086
		measure_wal $variant
	done
	for clients in "${CLIENTS[@]}"; do
		record_ratios "ratio_$clients" "outbox_$clients" "plain_$clients"
	done
	for payload in '' order_; do
		for variant in plain outbox; do
			record_differences "${variant}_${payload}event_wal" "${variant}_${payload}wal" none_wal
		done
		record_ratios "ratio_${payload}wal" "outbox_${payload}event_wal" "plain_${payload}event_wal"
	done
}

report_enqueue() {
	local clients
	cat <<-TEXT
		## enqueue: a business transaction with an event

		Each transaction has an UPDATE, an INSERT and one event of 256 bytes, as prepared statements. The event goes to \`outbox.enqueue()\`,
		or into a plain table with a bigint key and a partial index of the pending rows.
		The two take turns every $((1000 / TURNS_A_SECOND)) ms for $run_seconds s. No relay runs.

	TEXT
	table_head clients 'outbox.enqueue, transactions/s' 'plain INSERT, transactions/s' ratio
	for clients in "${CLIENTS[@]}"; do
		table_row "$clients" "$(spread "outbox_$clients")" "$(spread "plain_$clients")" "$(spread "ratio_$clients" 3)"
		target "outbox.enqueue / plain INSERT, $clients at once" "ratio_$clients" at_least 0.95 3
	done
	target 'WAL bytes of an event of 256 bytes, outbox / plain' ratio_wal at_most 1.05
	target "WAL bytes of an order of ${#ORDER} bytes, outbox / plain" ratio_order_wal at_most 1.05
	cat <<-TEXT

		Without an event, 4 clients commit $(spread none_4) transactions a second, and each writes $(median none_wal) bytes of WAL.
		An event adds the following WAL. It was measured once, over $((4 * wal_transactions)) transactions and without full-page images.

	TEXT
	table_head payload 'outbox.enqueue, bytes' 'plain INSERT, bytes' ratio
	table_row '256 bytes' "$(median outbox_event_wal)" "$(median plain_event_wal)" "$(median ratio_wal 2)"
	table_row "${#ORDER} bytes, which outbox compresses" "$(median outbox_order_event_wal)" \
		"$(median plain_order_event_wal)" "$(median ratio_order_wal 2)"
	plot enqueue 'Business transactions with an event' 'transactions/s' \
		'outbox, 1 client=outbox_1' 'plain, 1 client=plain_1' 'outbox, 4 clients=outbox_4' 'plain, 4 clients=plain_4' \
		'outbox, 16 clients=outbox_16' 'plain, 16 clients=plain_16'
}
