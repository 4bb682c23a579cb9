# shellcheck shell=bash disable=SC2154,SC2034
# One aggregate is erased: the database's part in a small and in a large log, and the
# streams' part beside a verify of the same stream, with the memory of both.

# shellcheck source=bench/sections/verify.sh
. "$WORK/src/bench/sections/verify.sh"

# new_customer: enqueues and publishes the events of one more aggregate, whose id is $customer.
new_customer() {
	customer=$((customer + 1))
	sql -c "SELECT count(outbox.enqueue_text('customer', '$customer', 'changed', repeat('x', 256))) FROM generate_series(1, $own)" >/dev/null
	wait_for 60 "SELECT count(published_at) = $own FROM outbox.history('customer', '$customer')" || die 'the events are not published'
}

# erase_customer PLACE: leaves the microseconds of the call in $took. All events must have gone from that place.
erase_customer() {
	line=$(sql -c "SELECT erased || ' ' || remaining || ' ' || (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1e6)::bigint
		FROM outbox.erase('customer', '$customer') WHERE place = '$1'")
	[ "${line% *}" = "$own 0" ] || die "erased and remaining in $1 are ${line% *} instead of $own 0"
	took=${line##* }
}

# database_part FIGURE: the stream is emptied first, so that its part takes next to no time.
database_part() {
	new_customer
	"$natstool" purge OUTBOX >/dev/null
	erase_customer log
	record "$1" "$(divide "$took" 1000 1)"
}

erase_all() {
	local watcher
	new_customer
	rm -f "$WORK/verify.kb"
	watch_worker &
	watcher=$!
	erase_customer 'stream OUTBOX'
	kill "$watcher"
	wait "$watcher" || true
	[ -s "$WORK/verify.kb" ] || die 'the worker of the erasure was not seen'
	record erase "$(divide "$(((stored + own) * 1000000))" "$took" 0)"
	record erase_memory "$(divide "$(cat "$WORK/verify.kb")" 1024 1)"
}

# fill_log EVENTS: a new database and an empty stream get so many events of other aggregates.
fill_log() {
	stored=0
	fresh_postgres
	fresh_stream
	new_database postgres
	hold_relay
	drain_more "$1" "drain_$1"
	release_relay
}

run_erase() {
	small=$(pick 5000 10000 10000)
	events=$(pick 50000 1000000 10000000)
	own=100
	customer=0
	fill_log "$small"
	each_round database_part small_ms
	fill_log "$events"
	each_round in_turns verify_all erase_all
	record_ratios ratio erase verify
	each_round database_part large_ms
	record_ratios growth large_ms small_ms
}

report_erase() {
	cat <<-TEXT
		## erase: one aggregate, from the log and the stream

		Each call of \`outbox.erase()\` erases $own published events. The other events have 256 bytes and 10,000 aggregates.
		For the database's part the stream is empty, and the time is that of the whole call.

	TEXT
	table_head 'events in the log' "the database's part, ms"
	table_row "$small" "$(spread small_ms 1)"
	table_row "$events" "$(spread large_ms 1)"
	cat <<-TEXT

		With $events messages in the stream, an erasure and a verify take turns.
		Memory is the largest private memory of the worker (RssAnon), read every 50 ms.

	TEXT
	table_head '' messages/s 'memory, MB'
	table_row verify "$(spread verify)" "$(spread memory 1)"
	table_row erase "$(spread erase)" "$(spread erase_memory 1)"
	target "the database's part, $events / $small events" growth at_most 2
	target 'erase / verify' ratio at_least 1
	target 'memory of an erasure, MB' erase_memory at_most 64 1
}
