# shellcheck shell=bash disable=SC2154,SC2034
# Drain, latency and memory beside aggregates that are scheduled for next month, each database with its own number of
# them. Then a million events that fall due at once.

# schedule COUNT TIME SIZE: each event has an aggregate of its own.
schedule() { enqueue_options=", not_before => '$2'" enqueue_backlog "$1" "$1" "$3" reminder; }

make_waiting() {
	new_database "$1"
	schedule "${waiting[$1]}" "$(sql -c "SELECT now() + interval '1 month'")" 16
	wait_for 300 "SELECT sum(scheduled) = ${waiting[$1]} FROM outbox.stat_relays" || die "$1: not all are scheduled"
}

beside() {
	local line
	export PGDATABASE=$1
	hold_relay
	enqueue_backlog "$events" 10000
	fresh_stream
	measure_drain "$1_drain" "$events"
	release_relay
	line=$("$bench/latency" --count 2000)
	record "$1_latency" "$(value_of total_p50_us "$line")"
	record "$1_kb" "$(memory_kb "$(relay_pid)" RssAnon)"
}

# The time runs from their not_before, so it includes waking them.
fall_due() {
	local at
	new_database "due_$round"
	fresh_stream
	at=$(sql -c "SELECT now() + interval '1 s' * (5 + $at_once / 30000)")
	schedule "$at_once" "$at" 256
	[ "$(sql -c "SELECT now() < '$at'")" = t ] || die 'they were due before all were enqueued'
	wait_for 600 "SELECT $(status "sum(published) = $at_once")" || die 'they are not published'
	record due "$(sql -c "SELECT round($at_once / extract(epoch FROM now() - '$at'))")"
	export PGDATABASE=postgres
	sql -c "DROP DATABASE due_$round WITH (FORCE)"
}

one_round() {
	in_turns "${turns[@]}"
	fall_due
}

run_waiting() {
	local name
	declare -gA waiting=([many]=$(pick 100000 1000000 1000000))
	[ "$mode" != large ] || waiting[most]=10000000
	events=$(pick 30000 200000 200000)
	at_once=$(pick 100000 1000000 1000000)
	fresh_postgres 'max_worker_processes = 16'
	new_database postgres
	turns=('beside postgres')
	for name in "${!waiting[@]}"; do
		make_waiting "$name"
		turns+=("beside $name")
	done
	each_round one_round
	for name in "${!waiting[@]}"; do
		record_ratios "${name}_drain_ratio" "${name}_drain" postgres_drain
		record_ratios "${name}_latency_ratio" "${name}_latency" postgres_latency
		record "${name}_bytes" "$(divide $((($(highest "${name}_kb") - $(highest postgres_kb)) * 1024)) "${waiting[$name]}" 0)"
	done
	record_ratios due_ratio due postgres_drain
	[ "$mode" = large ] || return 0
	record_ratios growth_drain most_drain many_drain
	record_ratios growth_latency most_latency many_latency
}

waiting_row() { table_row "$1" "$(spread "$2_drain")" "$(spread "$2_latency")" "$(spread "$2_kb")"; }

report_waiting() {
	cat <<-TEXT
		## waiting: beside scheduled aggregates

		Each database has its own number of aggregates that are scheduled for next month. They take turns to drain $events events over
		10,000 aggregates, and to publish 2,000 events one at a time.

	TEXT
	table_head 'waiting aggregates' 'drain, events/s' 'call to ack, median, us' "the relay's memory, kB"
	waiting_row 0 postgres
	waiting_row "${waiting[many]}" many
	[ "$mode" != large ] || waiting_row "${waiting[most]}" most
	printf '\n%s events that fall due at once are published at %s events/s.\n' "$at_once" "$(spread due)"
	target "drain beside ${waiting[many]} waiting aggregates / without" many_drain_ratio at_least 0.9
	target "latency beside them / without" many_latency_ratio at_most 1.2
	target 'bytes for each of them' many_bytes at_most 128 0
	target 'events that fall due at once / a plain drain' due_ratio at_least 0.5
	[ "$mode" = large ] || return 0
	target 'drain beside ten times as many / that' growth_drain at_least 0.8
	target 'latency beside ten times as many / that' growth_latency at_most 1.2
	target 'bytes for each of those' most_bytes at_most 128 0
}
