# shellcheck shell=bash disable=SC2154,SC2034
# Batches with the library of clients/typescript and with that of the last release, both on this tree's database.

# shellcheck source=bench/queues/effects.sh
. "$WORK/src/bench/queues/effects.sh"

DEFAULT_BATCH=100

# batches_of tree|release
batches_of() {
	begin_run
	fill_from_stream order "$long_backlog"
	sql -c 'VACUUM ANALYZE outbox.queued_message'
	start_consumer batches "$DEFAULT_BATCH" "$1"
	wait_for_effects "$long_backlog"
	stop_consumer
	check_effects "$1"
	record_rate "$1" $((long_backlog / 5)) "$long_backlog"
}

run_queues_batches() {
	install_handlers
	start_tree
	send_events order "$long_backlog" "$AGGREGATES"
	each_round in_turns 'batches_of tree' 'batches_of release'
	record_ratios ratio tree release
}

report_queues_batches() {
	cat <<-TEXT
		## queues-batches: batches of $DEFAULT_BATCH from a filled queue

		The queue has $long_backlog events over $AGGREGATES aggregates. The first fifth is not counted.

	TEXT
	table_head '' "the library of $release" 'this commit' "this commit / $release"
	table_row messages/s "$(spread release)" "$(spread tree)" "$(spread ratio 2)"
	target "batches / the library of $release" ratio at_least 1
}
