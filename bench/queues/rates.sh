# shellcheck shell=bash disable=SC2154,SC2034
# The rates from NATS to the effect that each language measures. The section sets $short_backlog.

# shellcheck source=bench/queues/effects.sh
. "$WORK/src/bench/queues/effects.sh"

# Starts the servers, and leaves the turns of a round in $rate_turns. The first two are those of single messages.
send_backlogs() {
	start_both_versions
	send_both_backlogs
	copy_events tree release
	rate_turns=(
		"at release from_nats release_single short $short_backlog released $CONCURRENCY"
		"at tree from_nats tree_single short $short_backlog queue $CONCURRENCY"
		"at tree from_nats batches order $long_backlog batches $BATCH"
		"at tree from_nats direct order $long_backlog direct $BATCH"
	)
}

# After the rounds of $rate_turns, this measures handlers that wait, and a backlog on ten aggregates.
finish_rates() {
	set_handler_wait 10
	rounds=$few_rounds each_round in_turns "from_nats slow_direct order $(pick 50 100 500) direct 25" \
		"from_nats slow_queue short $short_backlog queue 32"
	set_handler_wait 0
	forget_events
	send_events order "$long_backlog" 10
	rounds=$few_rounds each_round in_turns "from_nats ten_batches order $long_backlog batches $BATCH" \
		"from_nats ten_direct order $long_backlog direct $BATCH"
	record_ratios ratio_single tree_single release_single
	record_ratios ratio_batches batches release_single
	record_ratios ratio_direct batches direct
	record_ratios ratio_ten ten_batches ten_direct
	record_ratios ratio_slow slow_queue slow_direct
}

# describe_rates DIRECT_CONSUMER
describe_rates() {
	cat <<-TEXT

		**From NATS to the effect.** Each turn has a new process and a new consumer.
		The time includes the queue's filling. The queue has no filter.
		Single messages have $CONCURRENCY handlers, and $short_backlog events over $((short_backlog / 2)) aggregates.
		Batches have $long_backlog over $AGGREGATES, and insert their rows with one statement.
		The direct consumer is $1.
	TEXT
}

# rate_row TEXT FIGURE [RATIO_TO_THE_RELEASE [RATIO_TO_THE_DIRECT_CONSUMER]]
rate_row() { table_row "$1" "$(spread "$2")" "${3:+$(spread "$3" 2)}" "${4:+$(spread "$4" 2)}"; }

rates_table() {
	table_head '' messages/s "/ $release" '/ the direct consumer'
	rate_row "single messages, with the server and the library of $release" release_single
	rate_row 'single messages' tree_single ratio_single
	rate_row "batches of $BATCH" batches ratio_batches ratio_direct
	rate_row "the direct consumer, with batches of $BATCH" direct
	rate_row "batches of $BATCH on ten aggregates, in $few_rounds rounds" ten_batches '' ratio_ten
	rate_row 'the direct consumer on ten aggregates' ten_direct
	target "single messages / $release" ratio_single at_least 0.95
	target "batches / single messages of $release" ratio_batches at_least 5
	target "batches / the direct consumer's batches of $BATCH" ratio_direct at_least 0.55
	target 'the same on ten aggregates' ratio_ten at_least 0.8
}

report_slow_handlers() {
	cat <<-TEXT

		If each message takes 10 ms, a queue with 32 handlers of single messages reaches $(spread slow_queue) a second.
		The direct consumer reaches $(spread slow_direct), so the queue is $(spread ratio_slow 1) times as fast.
		This has $few_rounds rounds.
	TEXT
	target 'rate with a handler of 10 ms / the direct consumer' ratio_slow at_least 5
}
