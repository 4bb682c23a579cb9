# shellcheck shell=bash disable=SC2154,SC2034
# How many events overtake an urgent one in a large backlog, and what mixed priorities cost.

# overtaken FIGURE BACKLOG'S-PRIORITY ITS-PRIORITY. What was sent before its commit is counted a little too low, because
# acknowledgements are recorded in batches. So the figure is an upper bound.
overtaken() {
	local sent place
	new_database "$1_$round"
	hold_relay
	enqueue_options=", priority => $2" enqueue_backlog "$backlog" "$backlog"
	fresh_stream
	release_relay
	wait_for 60 "SELECT $(status 'sum(published) > 10000')" || die 'the backlog is not published'
	sent=$(sql -c 'SET synchronous_commit = off' -c "SELECT $(status 'sum(published + in_flight)')
		FROM outbox.enqueue_text('reset', '1', 'asked', '', priority => $3)")
	wait_for 60 "SELECT publish_state = 'published' FROM outbox.history('reset', '1')" || die 'it is not published'
	record "$1_ms" "$(sql -c "SELECT round(1000 * extract(epoch FROM published_at - created_at))
		FROM outbox.history('reset', '1')")"
	record "$1_kb" "$(memory_kb "$(relay_pid)" RssAnon)"
	hold_relay
	place=$("$natstool" dump OUTBOX 'outbox.reset.>' | cut -f1)
	record "$1" $((place - 1 - sent))
	export PGDATABASE=postgres
	sql -c "DROP DATABASE $1_$round WITH (FORCE)"
}

# mixed FIGURE AGGREGATES STEP: the events have the priorities -STEP, 0 and STEP in turn.
mixed() {
	export PGDATABASE=postgres
	enqueue_options=", priority => (i % 3 - 1) * $3" enqueue_backlog "$events" "$2"
	fresh_stream
	measure_drain "$1" "$events"
}

run_priority() {
	backlog=$(pick 100000 1000000 1000000)
	events=$(pick 30000 300000 1000000)
	fresh_postgres
	new_database postgres
	hold_relay
	each_round in_turns 'mixed plain 10000 0' 'mixed within 10000 50' "mixed among $events 50"
	each_round in_turns 'overtaken high 0 100' 'overtaken default -100 0'
	record_ratios within_ratio within plain
	record_ratios among_ratio among plain
}

overtaken_row() { table_row "$1" "$(spread "$2")" "$(spread "$2_ms")" "$(spread "$2_kb")"; }

report_priority() {
	cat <<-TEXT
		## priority: an urgent event in a backlog, and mixed priorities

		One event is committed while $backlog events of a lower priority are being published, each with its own aggregate. The window is $WINDOW.

	TEXT
	table_head '' 'events sent before it, at most' 'until it is published, ms' "the relay's memory, kB"
	overtaken_row 'priority 100 behind the default' high
	overtaken_row 'the default behind priority -100' default
	printf '\n'
	table_head "a drain of $events events" events/s
	table_row 'no priorities, 10,000 aggregates' "$(spread plain)"
	table_row 'three priorities in each of 10,000 aggregates' "$(spread within)"
	table_row 'three priorities, each event its own aggregate' "$(spread among)"
	target 'events sent before one of a high priority' high at_most $((2 * WINDOW)) 0
	target 'events of a low priority sent before one of the default' default at_most $((2 * WINDOW)) 0
	target 'drain with three priorities in each aggregate / without' within_ratio at_least 0.7
	target 'drain with three priorities among the aggregates / without' among_ratio at_least 0.7
}
