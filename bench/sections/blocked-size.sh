# shellcheck shell=bash disable=SC2154,SC2034
# The log's size while many events wait behind one dead letter, and five times as many others pass among them.
# Retention keeps nothing, so all that stays is due to the blocked events.

STEPS=20

log_bytes() {
	sql -c "SELECT sum(pg_table_size(oid)) FROM pg_class WHERE relnamespace = 'outbox'::regnamespace AND relkind = 'r' AND relname ~ '^log'"
}

# enqueue_mixed BLOCKED OTHERS
enqueue_mixed() {
	sql -o /dev/null -c "SELECT count(outbox.enqueue_text(CASE WHEN i <= $1 THEN 'stuck' ELSE 'order' END,
		CASE WHEN i <= $1 THEN '0' ELSE (i % 10000)::text END, 'changed', rpad(i::text, 256, 'x'))) FROM generate_series(1, $1 + $2) i"
}

run_blocked_size() {
	local step alone
	behind=$(pick 40000 200000 200000)
	fresh_postgres 'outbox.poison_policy = block'
	new_database alone
	hold_relay
	enqueue_mixed "$behind" 0
	alone=$(log_bytes)

	new_database mixed
	empty_stream_elsewhere OUTBOX 'outbox.>' --max-msg-size 2000
	sql -o /dev/null -c "SELECT outbox.enqueue_text('stuck', '0', 'too_large', repeat('x', 2048))"
	wait_for 60 'SELECT blocked_aggregates = 1 FROM outbox.trouble()' || die 'the head is no dead letter'
	for ((step = 1; step <= STEPS; step++)); do
		enqueue_mixed $((behind / STEPS)) $((5 * behind / STEPS))
		wait_for 120 "SELECT $(status 'sum(published)') >= $((5 * behind * step / STEPS))" || die 'the others are not published'
		sql -o /dev/null -c "SELECT outbox.purge(older_than => '0')"
		record ratio "$(divide "$(log_bytes)" "$alone" 3)"
	done
	record last_ratio "$(divide "$(log_bytes)" "$alone" 3)"
	[ "$(sql -c "SELECT count(*) FROM outbox.events WHERE aggregate_type = 'stuck' AND publish_state = 'pending'")" = "$behind" ] ||
		die 'the blocked events are not all there'
}

report_blocked_size() {
	printf '## blocked-size: the log with %s blocked events\n\n' "$behind"
	table_head '' 'its size / that of the blocked events alone'
	table_row "after each of $STEPS purges" "$(spread ratio 2)"
	table_row 'in the end' "$(median last_ratio 2)"
	target 'the log / the blocked events in it' last_ratio at_most 2
}
