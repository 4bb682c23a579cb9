# shellcheck shell=bash disable=SC2154,SC2034
# A cluster of three servers with TLS, and a stream with three replicas: the relay's drain against libnats alone.

run_replicas() {
	events=$(pick 20000 80000 200000)
	start_brokers
	postgres_for_brokers
	new_layout single
	check_same_messages single
	each_round in_turns 'by_libnats single full' 'by_relay single' 'by_libnats single none'
	record_versus single
}

report_replicas() {
	cat <<-TEXT
		## replicas: against libnats alone, with TLS and three replicas

		Draining $events events of 256 bytes over 10,000 aggregates. The three servers also use TLS among themselves, and their CPU time is added up.
		The clients are connected to a server that is not the stream's leader.

	TEXT
	versus_table single
	target 'drain / js_PublishMsgAsync with the same headers' single_ratio_full at_least 0.95
}
