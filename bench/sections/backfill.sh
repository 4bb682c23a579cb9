# shellcheck shell=bash disable=SC2154,SC2034
# outbox.backfill() against INSERT ... SELECT outbox.enqueue(...) over the same table, its speed and memory
# on a larger table (ten million rows with --large), and the latency of the application beside it.

# make_rows TABLE ROWS: a row has about 256 bytes as JSON. The table is only read, so it needs no WAL.
make_rows() {
	sql >/dev/null <<-SQL
		CREATE UNLOGGED TABLE $1 AS
		SELECT n::bigint AS id, n % 1000 AS customer, 'placed'::text AS status, repeat(md5('order'), 6) AS note FROM generate_series(1, $2) n;
		ALTER TABLE $1 ADD PRIMARY KEY (id);
		VACUUM ANALYZE $1;
		SELECT outbox.capture('$1', 'order');
	SQL
}

# timed NAME ROWS STATEMENT: into an empty log. Records rows per second and the session's largest memory.
timed() {
	local start end session pid=''
	sql -c 'SELECT FROM outbox.reset()' -c CHECKPOINT
	rm -f "$WORK/backfill.pid" "$WORK/backfill.kb"
	start=$(date +%s%N)
	sql -c "\\o $WORK/backfill.pid" -c 'SELECT pg_backend_pid()' -c '\o' -c 'SET client_min_messages = warning' -c "$3" &
	session=$!
	until [ -s "$WORK/backfill.pid" ] && read -r pid <"$WORK/backfill.pid"; do
		kill -0 "$session" || die "$1 has not begun"
		sleep 0.02
	done
	watch_memory "$pid" "$WORK/backfill.kb" &
	wait "$session" || die "$1 has failed"
	end=$(date +%s%N)
	wait $! || true
	record "$1" "$(divide "$(($2 * 1000))" "$(((end - start) / 1000000))" 0)"
	record "$1_mb" "$(divide "$(cat "$WORK/backfill.kb")" 1024 1)"
}

by_statement() {
	timed statement "$rows" "INSERT INTO ids SELECT outbox.enqueue('order', o.id::text, 'order.snapshot', to_jsonb(o)) FROM orders o"
}

# by_backfill [NAME TABLE ROWS]
by_backfill() {
	local table=${2:-orders} count=${3:-$rows}
	timed "${1:-backfill}" "$count" "CALL outbox.backfill('$table')"
	[ "$(sql -c 'SELECT events FROM outbox.backfills')" = "$count" ] || die "the backfill has not enqueued $count events"
}

# The statement enqueues before anything is published. For the same work, there is no relay here,
# and the backfill is told that there is no backlog.
enqueue_only() {
	local rounds=$((rounds < 2 ? rounds : 2))
	fresh_postgres 'outbox.workers = 0' 'outbox.allow_reset = on' "outbox.max_open_aggregates = $((2 * rows))" 'autovacuum = off'
	sql -c 'CREATE EXTENSION outbox' -c 'CREATE UNLOGGED TABLE ids (id uuid)' \
		-c 'CREATE OR REPLACE FUNCTION outbox.backfill_backlog() RETURNS bigint RETURN 0'
	make_rows orders "$rows"
	each_round in_turns by_statement by_backfill
	record_ratios ratio backfill statement
	make_rows many_orders "$many"
	by_backfill many many_orders "$many"
	record many_ratio "$(divide "$(median many)" "$(median backfill)" 3)"
	record memory_ratio "$(divide "$(median many_mb 1)" "$(median backfill_mb 1)" 3)"
}

# live NAME: 200 transactions a second, each with one event.
live() {
	line=$("$bench/paced" --rate 200 --sessions 2 --batch 1 --warm-up 100 --count "$((200 * live_seconds))")
	record "$1_commit_us" "$(value_of commit_p99_us "$line")"
	record "$1_acked_us" "$(value_of acked_p99_us "$line")"
}

live_beside_backfill() {
	local caller running='FROM outbox.backfills WHERE pid IS NOT NULL'
	sql -c "CALL outbox.backfill('orders', event_type => 'order.round$round', rate => 5000)" 2>/dev/null &
	caller=$!
	wait_for 60 "SELECT count(*) = 1 $running" || die 'the backfill has not begun'
	live beside
	[ "$(sql -c "SELECT pg_cancel_backend(pid) $running")" = t ] || die 'the backfill has ended before the live events'
	wait "$caller" || true
	sql -c 'SELECT FROM outbox.flush()'
}

# The same events in the same batches, from an ordinary producer.
live_beside_producer() {
	local caller running="FROM pg_stat_activity WHERE application_name = 'producer'"
	PGAPPNAME=producer sql 2>/dev/null <<-'SQL' &
		DO $$
		DECLARE
		    began timestamptz := clock_timestamp();
		BEGIN
		    FOR batch IN 0..799 LOOP
		        PERFORM outbox.enqueue('order', o.id::text, 'order.plain', to_jsonb(o))
		        FROM orders o WHERE o.id BETWEEN 250 * batch + 1 AND 250 * batch + 250;
		        COMMIT;
		        PERFORM pg_sleep(0.05 * (batch + 1) - extract(epoch FROM clock_timestamp() - began));
		    END LOOP;
		END $$
	SQL
	caller=$!
	wait_for 60 "SELECT count(*) = 1 $running" || die 'the producer has not begun'
	live producer
	[ "$(sql -c "SELECT pg_cancel_backend(pid) $running")" = t ] || die 'the producer has ended before the live events'
	wait "$caller" || true
	sql -c 'SELECT FROM outbox.flush()'
}

with_relay() {
	fresh_postgres 'outbox.allow_reset = on'
	new_database postgres
	make_rows orders "$published_rows"
	each_round in_turns 'live alone' live_beside_backfill live_beside_producer
	record_ratios producer_commit_ratio producer_commit_us alone_commit_us
	record_ratios producer_acked_ratio producer_acked_us alone_acked_us
	record_ratios commit_ratio beside_commit_us alone_commit_us
	record_ratios acked_ratio beside_acked_us alone_acked_us
	by_backfill published orders "$published_rows"
}

run_backfill() {
	rows=$(pick 20000 1000000 1000000)
	many=$(pick 200000 3000000 10000000)
	published_rows=$(pick 50000 200000 1000000)
	live_seconds=$(pick 2 3 8)
	enqueue_only
	with_relay
}

report_backfill() {
	cat <<-TEXT
		## backfill: an event for each row of a table

		A row has about 256 bytes as JSON. The statement enqueues all its events before any is published. So the first three lines are measured
		without a relay, and with the backfill's check of the backlog turned off. The first two have at most two rounds, and the others have one.
		In the last line the backfill waits for the relay, as it does for users. Memory is the largest private memory of the session (RssAnon).

	TEXT
	table_head '' rows/s 'memory, MB'
	table_row "INSERT ... SELECT outbox.enqueue(...), $rows rows" "$(spread statement)" "$(spread statement_mb 1)"
	table_row "outbox.backfill(), $rows rows" "$(spread backfill)" "$(spread backfill_mb 1)"
	table_row "outbox.backfill(), $many rows" "$(median many)" "$(median many_mb 1)"
	table_row "outbox.backfill() while a relay publishes, $published_rows rows" "$(median published)" "$(median published_mb 1)"
	cat <<-TEXT

		Then the application commits 200 transactions a second for $live_seconds s, each with one event: alone, beside a backfill with \`rate => 5000\`,
		and beside a producer that enqueues as many events in batches of the same size.

	TEXT
	table_head '99th percentile, us' 'transaction' 'from commit to acknowledgement'
	table_row 'alone' "$(spread alone_commit_us)" "$(spread alone_acked_us)"
	table_row 'beside a backfill' "$(spread beside_commit_us)" "$(spread beside_acked_us)"
	table_row 'beside a producer' "$(spread producer_commit_us)" "$(spread producer_acked_us)"
	table_row 'backfill / alone' "$(spread commit_ratio 2)" "$(spread acked_ratio 2)"
	table_row 'producer / alone' "$(spread producer_commit_ratio 2)" "$(spread producer_acked_ratio 2)"
	target 'backfill / INSERT ... SELECT outbox.enqueue(...)' ratio at_least 0.5
	target "rate at $many rows / at $rows" many_ratio at_least 0.9
	target "memory at $many rows / at $rows" memory_ratio at_most 1.1
	target "the application's p99 beside a backfill / alone" commit_ratio at_most 2
}
