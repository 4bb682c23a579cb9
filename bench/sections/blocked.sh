# shellcheck shell=bash disable=SC2154,SC2034
# Three databases drain the same backlog in turns. In one of them the head of an
# aggregate goes to a subject that no stream takes: it is refused again and
# again, and a million events wait behind it. In another, 10,000 aggregates each
# wait behind a dead letter.

DEAD_HEADS=10000

make_blocked() {
	new_database blocked
	sql -c "SELECT outbox.enqueue_text('stuck', '0', 'refused', 'x', subject => 'none.stuck')" >/dev/null
	wait_for 30 "SELECT attempts >= 0 AND last_error IS NOT NULL FROM outbox.events WHERE event_type = 'refused'" || die 'the head is not refused'
	enqueue_backlog "$behind" 1 256 stuck
	hold_relay
}

make_dead_heads() {
	new_database dead_heads
	hold_relay
	enqueue_backlog "$DEAD_HEADS" "$DEAD_HEADS" 2048 stuck
	enqueue_backlog "$behind_dead" "$DEAD_HEADS" 256 stuck
	empty_stream_elsewhere OUTBOX 'outbox.>' --max-msg-size 2000
	release_relay
	wait_for 120 "SELECT blocked_aggregates = $DEAD_HEADS FROM outbox.trouble()" || die 'the heads are no dead letters'
	hold_relay
}

others() {
	export PGDATABASE=$1
	enqueue_backlog "$events" 10000
	fresh_stream
	measure_drain "$1" "$events"
}

# Still refused, and all of them still there.
check_blocked() {
	export PGDATABASE=dead_heads
	[ "$(sql -c "SELECT count(*) FROM outbox.events WHERE aggregate_type = 'stuck' AND publish_state = 'pending'")" = "$behind_dead" ] ||
		die 'events have passed their dead letters'
	export PGDATABASE=blocked
	[ "$(sql -c "SELECT bool_and(publish_state = 'pending') AND count(*) = $behind + 1 FROM outbox.history('stuck', '0')")" = t ] ||
		die 'the blocked aggregate is not what it was'
}

run_blocked() {
	events=$(pick 30000 100000 200000)
	behind=$(pick 100000 1000000 1000000)
	behind_dead=$((10 * DEAD_HEADS))
	fresh_postgres 'outbox.poison_policy = block'
	new_database postgres
	hold_relay
	make_blocked
	make_dead_heads
	each_round in_turns 'others blocked' 'others postgres' 'others dead_heads'
	check_blocked
	record_ratios ratio blocked postgres
	record_ratios ratio_dead dead_heads postgres
}

report_blocked() {
	cat <<-TEXT
		## blocked: beside aggregates that wait for a failed event

		Draining $events other events of 256 bytes over 10,000 aggregates, in three databases in turns.

	TEXT
	table_head '' events/s
	table_row 'nothing blocked' "$(spread postgres)"
	table_row "$behind behind a refused head" "$(spread blocked)"
	table_row ratio "$(spread ratio 2)"
	table_row "$behind_dead behind $DEAD_HEADS dead letters" "$(spread dead_heads)"
	table_row ratio "$(spread ratio_dead 2)"
	target 'others, with a blocked aggregate / without' ratio at_least 0.9
	target "others, beside $DEAD_HEADS blocked aggregates / without" ratio_dead at_least 0.9
	plot blocked "Draining others, $behind behind a refused head" 'events/s' 'nothing blocked=postgres' 'one aggregate blocked=blocked'
}
