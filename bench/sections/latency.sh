# shellcheck shell=bash disable=SC2154,SC2034
# From the return of the commit to the stream's acknowledgement: one event at a
# time against js_Publish one at a time, then at fixed rates from several sessions.

one_at_a_time() {
	run_limit --sync "$probes" --headers full
	record sync_p50_us "$(value_of ack_p50_us "$line")"
	record sync_p99_us "$(value_of ack_p99_us "$line")"
}

alone() {
	local name
	fresh_stream
	release_relay
	line=$("$bench/latency" --count "$probes")
	for name in commit_p50_us received_p50_us received_p99_us acked_p50_us acked_p99_us total_p50_us; do
		record "alone_$name" "$(value_of "$name" "$line")"
	done
	hold_relay
}

# at_rate NAME RATE SESSIONS BATCH
at_rate() {
	local name
	fresh_stream
	release_relay
	line=$("$bench/paced" --rate "$2" --sessions "$3" --batch "$4" --warm-up "$2" --count "$(($2 * paced_seconds))")
	for name in rate commit_p50_us acked_p50_us acked_p99_us acked_max_us; do
		record "at_$1_$name" "$(value_of "$name" "$line")"
	done
	hold_relay
}

run_latency() {
	probes=$(pick 300 1000 5000)
	paced_seconds=$(pick 1 2 10)
	fresh_postgres
	new_database postgres
	hold_relay
	each_round in_turns one_at_a_time alone 'at_rate 500 500 4 1' 'at_rate 5000 5000 16 1' 'at_rate batch 5000 4 10'
	record_ratios ratio alone_acked_p50_us sync_p50_us
}

report_latency() {
	cat <<-TEXT
		## latency: from commit to ack

		"Commit to ack" is the time from the return of the commit to the stream's acknowledgement. A transaction has one event of 256 bytes,
		unless its row says otherwise. The first row is the limit: one \`js_PublishMsg\` of libnats, without a database.

		In the last three rows, the writers follow a fixed schedule for $paced_seconds s, after a second of warm-up.
		If they don't reach their rate, the machine is saturated, and the times include waiting for a CPU.

	TEXT
	table_head '' 'median, us' '99th percentile, us'
	table_row 'libnats round trip' "$(spread sync_p50_us)" "$(spread sync_p99_us)"
	table_row 'one at a time: enqueue and commit' "$(spread alone_commit_p50_us)" ''
	table_row 'one at a time: commit to a NATS subscriber' "$(spread alone_received_p50_us)" "$(spread alone_received_p99_us)"
	table_row 'one at a time: commit to ack' "$(spread alone_acked_p50_us)" "$(spread alone_acked_p99_us)"
	table_row 'one at a time: enqueue to ack' "$(spread alone_total_p50_us)" ''
	table_row "500/s from 4 sessions (reached $(median at_500_rate)): commit to ack" "$(spread at_500_acked_p50_us)" "$(spread at_500_acked_p99_us)"
	table_row "5,000/s from 16 sessions (reached $(median at_5000_rate)): commit to ack" "$(spread at_5000_acked_p50_us)" "$(spread at_5000_acked_p99_us)"
	table_row "5,000/s from 4 sessions, 10 a transaction (reached $(median at_batch_rate)): commit to ack" "$(spread at_batch_acked_p50_us)" "$(spread at_batch_acked_p99_us)"
	printf '\nFor one event at a time, commit to ack takes %s times as long as the round trip of libnats.\n' "$(spread ratio 2)"
	target 'one at a time: commit to ack / js_Publish, medians' ratio at_most 3
	plot latency 'Commit to ack, median' us 'libnats round trip=sync_p50_us' 'one at a time=alone_acked_p50_us' \
		'500/s=at_500_acked_p50_us' '5,000/s=at_5000_acked_p50_us' \
		'5,000/s, 10 a transaction=at_batch_acked_p50_us'
}
