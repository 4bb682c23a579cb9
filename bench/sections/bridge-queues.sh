# shellcheck shell=bash disable=SC2154,SC2034
# Queues in a managed database. All sites are databases of one server:
#
#   extension       with the extension; it also publishes the backlogs that both editions consume
#   release, tree   each with the kit, a sidecar and the library of its version

# shellcheck source=bench/sections/bridge.sh
. "$WORK/src/bench/sections/bridge.sh"
# shellcheck source=bench/queues/effects.sh
. "$WORK/src/bench/queues/effects.sh"
# shellcheck source=bench/queues/live.sh
. "$WORK/src/bench/queues/live.sh"

# start_kit release|tree: a new source, and a sidecar of the same name.
start_kit() {
	new_source "$1" "$(root_of "$1")"
	add_site "$1"
	deploy "$1" "$1" 3d "$(root_of "$1")"
	wait_until_ready "$1"
}

# -------------------------------------------------------------------- rates

measure_rates() {
	at extension send_both_backlogs
	start_kit tree
	copy_events extension tree
	each_round in_turns "at extension from_nats extension_single short $short_backlog queue $CONCURRENCY" \
		"at tree from_nats kit_single short $short_backlog queue $CONCURRENCY"
	rounds=$few_rounds each_round in_turns \
		"at extension from_nats extension_batches order $long_backlog batches $BATCH" \
		"at tree from_nats kit_batches order $long_backlog batches $BATCH"
	retire tree
	record_ratios ratio_single kit_single extension_single
	record_ratios ratio_batches kit_batches extension_batches
}

# ------------------------------------------------------------------ deploys

# The transaction that stores a message also writes its row in the inbox, and that row outlasts the handler.
longest_pause() {
	at tree sql -c "SELECT round(extract(epoch FROM max(pause)), 3) FROM (
		SELECT at - lag(at) OVER (ORDER BY at) AS pause
		FROM (SELECT pg_xact_commit_timestamp(xmin) AS at FROM outbox.inbox) stored) pauses"
}

# Another database publishes, so a pause in publishing is no part of the figure. The pause is read when all events have
# their effects, and so may be longer than the traffic lasts.
deploy_under_traffic() {
	at tree begin_run
	at extension forget_events
	deploy one tree 3d
	wait_until_ready one
	at tree subscribe OUTBOX ''
	at tree start_consumer queue "$CONCURRENCY"
	at extension start_traffic "$LIVE_RATE"
	at tree wait_for_effects "$LIVE_RATE"
	deploy two tree 3d
	wait_until_ready two
	retire one
	sleep 2
	at extension stop_traffic
	copy_events extension tree
	at tree wait_for_effects "$(at tree sql -c 'SELECT count(*) FROM events')"
	stop_consumer
	at tree check_effects 'a rolling deploy'
	record pause_s "$(longest_pause)"
	retire two
}

# ---------------------------------------------------------------------- run

run_bridge_queues() {
	short_backlog=$(pick 1000 4000 20000)
	# The two versions are closer with the kit, so a median needs more events.
	sparse_events=$(pick 3 18 60)
	install_handlers
	fresh_postgres 'track_commit_timestamp = on'
	set_up_bridge
	new_database extension
	add_site extension
	measure_rates
	rounds=$few_rounds each_round deploy_under_traffic
	record longest_pause_s "$(highest pause_s)"
	at extension forget_events
	start_kit release
	start_kit tree
	go_live release released "$CONCURRENCY"
	go_live tree queue "$CONCURRENCY"
	measure_latency release tree
	retire release tree
}

# editions_row TEXT FIGURE
editions_row() { table_row "$1" "$(spread "extension_$2")" "$(spread "kit_$2")" "$(spread "ratio_$2" 2)"; }

report_bridge_queues() {
	cat <<-TEXT
		## bridge-queues: queues in a managed database

		The handlers and the method are those of the section queues. Both editions run on one server.
		The kit's sidecar runs on the same machine, and connects over TCP.

	TEXT
	table_head 'from NATS to the effect, messages/s' 'the extension' 'the kit and its sidecar' 'kit / extension'
	editions_row "single messages, from a backlog of $short_backlog" single
	editions_row "batches of $BATCH, from a backlog of $long_backlog, in $few_rounds rounds" batches
	cat <<-TEXT

		A rolling deploy at $LIVE_RATE messages a second interrupts the filling of a queue for $(spread pause_s 2) s.
		The new sidecar starts with an empty directory, and the old one gets SIGTERM once the new one is ready.
		This has $few_rounds rounds.

		**Latency with the kit.** The producer and the queue are in one database, so an event passes the sidecar twice.
	TEXT
	describe_latency
	printf '\n'
	latency_head
	latency_row "the kit, the sidecar and the library of $release" release
	latency_row 'this commit' tree
	ratio_row "this commit / $release" ratio
	target 'rate from NATS to the effect, kit / extension' ratio_single at_least 0.8
	target 'a rolling deploy, longest pause in filling a queue, s' longest_pause_s at_most 3
	latency_targets "$release, with the kit" ratio 1.05
}
