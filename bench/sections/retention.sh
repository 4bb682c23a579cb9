# shellcheck shell=bash disable=SC2154,SC2034
# Drains while outbox.purge() removes a range of expired events, in turns with drains
# for which the cleaner is stopped, until the range has gone: all of the cleaner's work
# falls into a drain. A client that enqueues at a steady rate goes on meanwhile: what
# it waits for at most says whether retention is in its way.

# Published rows of a day ago, as a relay would have left them, in the child that is
# current now; the next events go into another one. An open transaction that holds the
# child keeps purge(), which closes it, from removing it at once.
add_expired() {
	local child
	# all there is from before: a child with young events in it doesn't go
	purge 'now()' >/dev/null
	child=$(sql -c 'SELECT coalesce((SELECT child FROM outbox.ring ORDER BY generation DESC LIMIT 1), 0)')
	set_workers 0
	enqueue_backlog "$expired" 10000
	sql <<-SQL
		INSERT INTO outbox.ledger_$child (bucket, settled_at, epoch, relay, lo, hi)
		SELECT position >> 10, now() - interval '1 day', 0, 0, min(position & 1023), max(position & 1023)
		FROM outbox.log_$child WHERE outbox.settled_at(position) IS NULL GROUP BY 1;
		INSERT INTO outbox.watermark SELECT max(position) FROM outbox.log_$child ON CONFLICT DO NOTHING;
		VACUUM ANALYZE outbox.log_$child, outbox.ledger_$child;
	SQL
	PGAPPNAME=holder sql -c "BEGIN; LOCK TABLE outbox.log_$child IN ROW EXCLUSIVE MODE; SELECT pg_sleep(7200)" >/dev/null 2>&1 &
	wait_for 30 "SELECT count(*) = 1 FROM pg_stat_activity WHERE application_name = 'holder' AND wait_event = 'PgSleep'" ||
		die 'nobody holds the child'
	purge "now() - interval '1 hour'" >/dev/null
	sql -c "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE application_name = 'holder'" >/dev/null
	wait "$!" || true
	[ "$(sql -c "SELECT count(*) FROM outbox.ring WHERE child = $child AND closed_at IS NOT NULL")" = 1 ] ||
		die 'the range is not closed'
	set_workers 1
	hold_relay
}

# purge TIME: how many events it removed.
purge() { sql -c "SELECT coalesce(sum(events), 0) FROM outbox.purge(before => $1) WHERE action = 'removed'"; }

# Not fresh_stream: a stream that is created again counts as a loss, for which retention keeps the events.
purge_stream() { quietly "$natstool" purge OUTBOX; }

cleaner=
purging=

# Lets the cleaner go on, or begins a removal.
let_cleaner_work() {
	if [ -n "$cleaner" ]; then
		kill -CONT "$cleaner"
	else
		purge "now() - interval '1 hour'" >"$WORK/purged" &
		purging=$!
	fi
}

# Stops it in one of its pauses, where it holds no lock. $cleaner is empty when it has finished.
stop_cleaner() {
	local row="FROM pg_stat_activity WHERE backend_type = 'outbox cleaner'"
	while cleaner=$(sql -c "SELECT pid $row") && [ -n "$cleaner" ]; do
		kill -STOP "$cleaner" 2>/dev/null || continue
		[ "$(timeout 1 psql -XqAtc "SELECT wait_event_type $row")" != Extension ] || return 0
		kill -CONT "$cleaner" 2>/dev/null || true
	done
}

# Latencies of a steady client, in us: their 99th percentile and the longest.
record_waits() {
	local p99 longest
	read -r p99 longest < <(sort -n -k 3 "$WORK"/waits.* | awk '{ v[NR] = $3 } END { print v[int((NR - 1) * 0.99) + 1], v[NR] }')
	record "$1_enqueue_p99_ms" "$(divide "$p99" 1000)"
	record "$1_enqueue_max_ms" "$(divide "$longest" 1000)"
	rm -f "$WORK"/waits.*
}

# drain_beside purged|kept: with the steady client, and with the cleaner or without.
drain_beside() {
	local steady
	enqueue_backlog "$events" 10000
	purge_stream
	"$PG_BIN/pgbench" -n -M prepared -f "$WORK/steady.sql" -c 1 -R 100 -T 600 -l --log-prefix="$WORK/waits" -D "payload=$JSON_PAYLOAD" >"$WORK/pgbench.log" 2>&1 &
	steady=$!
	[ "$1" = kept ] || let_cleaner_work
	measure_drain "$1" "$events"
	[ "$1" = kept ] || stop_cleaner
	# its time is up
	kill -ALRM "$steady"
	wait "$steady" || die "pgbench: $(cat "$WORK/pgbench.log")"
	record_waits "$1"
}

# Takes as many rounds as it lasts.
remove_range() {
	add_expired
	while true; do
		round=$((round + 1))
		in_turns 'drain_beside purged' 'drain_beside kept'
		[ -n "$cleaner" ] || break
	done
	wait "$purging"
	[ "$(cat "$WORK/purged")" -ge "$expired" ] || die "only $(cat "$WORK/purged") of $expired events were removed"
}

run_retention() {
	events=$(pick 50000 200000 200000)
	expired=$(pick 100000 1000000 10000000)
	trap '[ -z "$cleaner" ] || kill -CONT "$cleaner"' EXIT
	echo "SELECT outbox.enqueue('steady', (random() * 1000)::integer::text, 'beaten', :payload);" >"$WORK/steady.sql"
	fresh_postgres 'outbox.retention = -1' 'autovacuum = off'
	new_database postgres
	round=0
	while [ "$round" -lt "$rounds" ]; do
		remove_range
	done
	record_ratios ratio purged kept
	record ratio_wait "$(divide "$(highest purged_enqueue_max_ms)" "$(highest kept_enqueue_max_ms)")"
}

report_retention() {
	cat <<-TEXT
		## retention: $expired expired events are removed during a drain

		$events events of 256 bytes are drained while outbox.purge() removes a range of $expired, and while the cleaner is stopped, in turns until
		the range has gone: $round rounds. An enqueue each 10 ms beside.

	TEXT
	table_head '' 'events removed' without ratio
	table_row 'drain, events/s' "$(spread purged)" "$(spread kept)" "$(spread ratio 2)"
	table_row 'enqueue, p99, ms' "$(spread purged_enqueue_p99_ms 2)" "$(spread kept_enqueue_p99_ms 2)" ''
	table_row 'enqueue, longest, ms' "$(spread purged_enqueue_max_ms 2)" "$(spread kept_enqueue_max_ms 2)" ''
	target "drain while $expired events are removed / without" ratio at_least 0.95
	target 'the longest enqueue of all meanwhile / without' ratio_wait at_most 2
	plot retention "Draining while $expired events are removed" 'events/s' 'with=purged' 'without=kept'
}
