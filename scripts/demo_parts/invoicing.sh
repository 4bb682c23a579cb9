# shellcheck shell=bash disable=SC2154
# The part of scripts/demo in which a second service handles the shop's events. Its database "invoicing" has a queue,
# and its handlers are psql processes. One of them is killed, and one event fails for a while.
#
# The tables have no unique keys, so that nothing but the queue prevents a second effect.

HANDLERS=4
HANDLER=$ROOT/scripts/demo_parts/handler.sql
QUEUE=demo_invoices

invoicing_sql() { sql -d invoicing "$@"; }

# await_invoicing WHAT QUERY: polls until the query yields t. A longer run gets more time.
await_invoicing() {
	PGDATABASE=invoicing wait_for $((120 + committed_events / 100)) "$2" && return 0
	tail -n 5 "$WORK"/invoicing-*.log >&2
	invoicing_sql -c 'SELECT * FROM outbox.health()' >&2
	die "waited in vain until $1"
}

# ----------------------------------------------------------------- the service

# A service that only consumes has a sidecar too. It fills the queue, and leaves the stream to the shop's sidecar.
install_kit_for_invoicing() {
	quietly psql -X -v ON_ERROR_STOP=1 -d invoicing -f "$("$PG_CONFIG" --sharedir)/extension/outbox-source.sql"
	invoicing_sql -o /dev/null -c "SELECT outbox.grant_bridge('sidecar')"
	printf '%s\n' "outbox.stream = 'OUTBOX'" 'outbox.stream_create = off' >"$WORK/invoicing.conf"
	start_beside sidecar outbox-sidecar --source "postgresql://sidecar@127.0.0.1:$PG_PORT/invoicing" \
		--nats "$NATS_URL" --data "$WORK/invoicing" --config "$WORK/invoicing.conf" >"$WORK/invoicing-sidecar.log" 2>&1
}

# The database's owner gives the queue to the handlers' role, and so must be a member of it.
create_invoicing_database() {
	sql -U postgres -c "CREATE ROLE invoicing LOGIN ROLE $PGUSER" -c "CREATE DATABASE invoicing OWNER $PGUSER"
	if [ "$managed" = 1 ]; then
		install_kit_for_invoicing
	else
		invoicing_sql -c 'CREATE EXTENSION outbox'
	fi
}

create_tables_and_queue() {
	invoicing_sql -o /dev/null <<-'SQL'
		CREATE TABLE invoices (order_id bigint, total numeric);
		CREATE TABLE journal (
			n bigint GENERATED ALWAYS AS IDENTITY, event_id uuid, order_id bigint, attempt integer, handler text);
		GRANT INSERT ON invoices, journal TO invoicing;
		SELECT outbox.grant_consumer('invoicing');
	SQL
	invoicing_sql -o /dev/null -e <<-SQL | sed 's/^/  /'
		SELECT outbox.subscribe_queue('OUTBOX', '$QUEUE', role => 'invoicing', subject => 'outbox.order.>');
	SQL
}

# With its trap, each shell outlives its pipeline and reaps it. Otherwise end_child would wait for the system's init.
start_handlers() {
	local n
	for ((n = 1; n <= HANDLERS; n++)); do
		# shellcheck disable=SC2016
		PGAPPNAME="handler $n" start_beside "handler $n" \
			bash -c 'trap : TERM; yes -- "$(<"$1")" | psql -Xq -U invoicing -d invoicing -v queue="$2" -o /dev/null' \
			handler "$HANDLER" "$QUEUE" >"$WORK/invoicing-handler$n.log" 2>&1
	done
	say "  $HANDLERS handlers write an invoice for each order, and note each event in a journal: ${HANDLER#"$ROOT/"}"
}

# The queue ends with its handlers, so that it takes no worker and collects no messages on servers that are kept.
stop_invoicing() {
	local n
	for ((n = 1; n <= HANDLERS; n++)); do
		end_child "${BESIDE[handler $n]}"
	done
	invoicing_sql -o /dev/null -c 'SET client_min_messages = warning' \
		-c "SELECT outbox.unsubscribe('OUTBOX', '$QUEUE', forget => true)"
	end_child "${BESIDE[sidecar]:-}"
}

# ---------------------------------------------------------------- the troubles

# The order with the most events gets the bug, so that its later events have to wait.
plant_bug() {
	failing_order=$(sql -c 'SELECT order_id FROM shop.orders ORDER BY version DESC, order_id LIMIT 1')
	invoicing_sql -c "ALTER TABLE invoices ADD CONSTRAINT a_bug CHECK (order_id <> $failing_order)"
}

# A lock on the journal holds each handler in its transaction, after it has written its first invoice.
lock_journal() {
	exec {locker}> >(invoicing_sql)
	say 'BEGIN; LOCK journal IN SHARE MODE;' >&"$locker"
	await_invoicing 'the journal is locked' \
		"SELECT EXISTS (SELECT FROM pg_locks WHERE relation = 'journal'::regclass AND mode = 'ShareLock' AND granted)"
}

unlock_journal() {
	say 'COMMIT; \quit' >&"$locker"
	exec {locker}>&-
}

# The table "killed" keeps what the server has seen of the handler just before its end.
kill_handler() {
	await_invoicing 'each handler is in its transaction' \
		"SELECT count(*) = $HANDLERS FROM pg_locks WHERE relation = 'journal'::regclass AND NOT granted
		 AND pid IN (SELECT pid FROM pg_stat_activity WHERE usename = 'invoicing')"
	invoicing_sql <<-'SQL'
		CREATE TABLE killed AS
		SELECT application_name AS handler, backend_xid::text::xid8 AS xid,
			substring(query FROM '[-0-9a-f]{36}')::uuid AS event_id,
			pid IN (SELECT pid FROM pg_locks WHERE relation = 'invoices'::regclass AND granted) AS had_written
		FROM pg_stat_activity WHERE application_name = 'handler 1';
	SQL
	{ kill -KILL -- "-${BESIDE[handler 1]}" && wait_beside 'handler 1'; } 2>/dev/null || true
	say "  Handler 1 has written an invoice, and is killed with SIGKILL before it commits."
}

# The table "failed" keeps the row that was seen, between two attempts.
show_failing_event() {
	say "  A bug refuses the invoice of order $failing_order. The other orders go on, and outbox.failing_messages has:"
	invoicing_sql -c 'CREATE TABLE failed AS TABLE outbox.failing_messages WITH NO DATA'
	await_invoicing 'the event has failed three times' \
		"WITH seen AS (
			INSERT INTO failed SELECT * FROM outbox.failing_messages
			WHERE aggregate_id = '$failing_order' AND attempts >= 3 AND next_attempt_at IS NOT NULL RETURNING id)
		 SELECT EXISTS (TABLE seen)"
	say
	invoicing_sql -P format=aligned -P tuples_only=off -P footer=off \
		-c 'SELECT aggregate_id, event_type, attempts, last_error FROM failed' | sed '/^$/d; s/ *$//; s/^/  /'
	say
}

repair_bug() {
	invoicing_sql -c 'ALTER TABLE invoices DROP CONSTRAINT a_bug'
	say "  The bug is repaired, and the queue retries both events by itself."
}

# It asks the queue and not the invoices, so that wrong invoices get as far as the comparison.
await_empty_queue() {
	local last
	last=$(sql -c 'SELECT max(seq) FROM shop.stored')
	await_invoicing 'the queue is empty' "SELECT position >= $last AND waiting = 0 FROM outbox.subscriptions"
}

# ---------------------------------------------------------------------- checks

# Copies what the shop has committed, so that SQL can compare.
copy_commits() {
	invoicing_sql -c 'CREATE TABLE shop_orders (order_id bigint, total numeric)' \
		-c 'CREATE TABLE shop_events (event_id uuid, order_id bigint, version integer)'
	sql -c 'COPY shop.orders (order_id, total) TO STDOUT' | invoicing_sql -c 'COPY shop_orders FROM STDIN'
	sql -c 'COPY shop.order_history (event_id, order_id, version) TO STDOUT' |
		invoicing_sql -c 'COPY shop_events FROM STDIN'
}

show_effects() {
	invoicing_sql <<-'SQL'
		SELECT format('  %s orders, %s invoices; %s events, %s in the journal',
			(SELECT count(*) FROM shop_orders), (SELECT count(*) FROM invoices),
			(SELECT count(*) FROM shop_events), (SELECT count(*) FROM journal));
	SQL
	say
}

check_effects() {
	local -x PGDATABASE=invoicing
	expect "every committed order has its invoice, with the right total" \
		'SELECT count(*) FROM (TABLE shop_orders EXCEPT ALL TABLE invoices) missing'
	expect "there is no other invoice: none twice, none for an order that was rolled back" \
		'SELECT count(*) FROM (TABLE invoices EXCEPT ALL TABLE shop_orders) surplus'
	expect "the journal has every committed event once, and nothing else" \
		'SELECT count(*) FROM shop_events e
		 FULL JOIN (SELECT event_id, count(*) AS times FROM journal GROUP BY event_id) j USING (event_id)
		 WHERE e.event_id IS NULL OR j.times IS DISTINCT FROM 1'
	expect "each order's events were handled in the order of their commits" \
		'SELECT count(*) FROM (SELECT e.version, lag(e.version) OVER (PARTITION BY e.order_id ORDER BY j.n) AS previous
			FROM journal j JOIN shop_events e USING (event_id)) handled
		 WHERE version < previous'
	expect "the killed handler's invoice was rolled back, and another handler got its event" \
		"SELECT (count(*) = 0)::integer FROM killed k JOIN journal j USING (event_id)
		 WHERE k.had_written AND pg_xact_status(k.xid) = 'aborted' AND j.handler <> k.handler AND j.attempt > 1"
	expect "the failing event succeeded after the repair" \
		"SELECT (count(*) = 0)::integer FROM failed f JOIN journal j USING (event_id)
		 WHERE f.last_error LIKE '%a_bug%' AND j.attempt > f.attempts"
}

# ------------------------------------------------------------------------- run

# The caller has run create_invoicing_database, and the shop's events are in the stream.
show_invoicing() {
	local committed_events failing_order locker
	committed_events=$(sql -c 'SELECT count(*) FROM shop.order_history')

	title 'A second service handles the events, from a queue in its own database "invoicing"'
	create_tables_and_queue
	plant_bug
	lock_journal
	start_handlers

	title "Two things go wrong"
	kill_handler
	unlock_journal
	show_failing_event
	repair_bug
	await_empty_queue
	stop_invoicing

	title "What the shop committed, what the handlers wrote"
	copy_commits
	show_effects
	check_effects
}
