# shellcheck shell=bash disable=SC2154,SC2034
# One server with TLS: the relay's drain against libnats alone, and one event at a time against js_Publish.

one_publish() {
	run_limit --sync "$probes" --headers full
	record sync_p50_us "$(value_of ack_p50_us "$line")"
}

one_commit() {
	fresh_stream
	release_relay
	record acked_p50_us "$(value_of acked_p50_us "$("$bench/latency" --acks-only --count "$probes")")"
	hold_relay
}

run_tls() {
	events=$(pick 20000 100000 200000)
	probes=$(pick 300 3000 5000)
	start_brokers 1 tls
	postgres_for_brokers
	new_layout single
	check_same_messages single
	each_round in_turns 'by_libnats single full' 'by_relay single' 'by_libnats single none' one_publish one_commit
	record_versus single
	record_ratios ratio_latency acked_p50_us sync_p50_us
}

report_tls() {
	cat <<-TEXT
		## tls: one server with TLS

		Draining $events events of 256 bytes over 10,000 aggregates.

	TEXT
	versus_table single
	cat <<-TEXT

		One event at a time, the median from commit to ack is $(spread acked_p50_us) us. One js_PublishMsg takes $(spread sync_p50_us) us.
		Neither has a subscriber that receives the messages.
	TEXT
	target 'drain / js_PublishMsgAsync with the same headers' single_ratio_full at_least 0.95
	target 'alone: commit to ack / js_Publish, medians' ratio_latency at_most 2
}
