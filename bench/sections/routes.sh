# shellcheck shell=bash disable=SC2154,SC2034
# One relay drains into eight streams, by eight routes and by eight partitions, against libnats alone.

LAYOUTS=(routes_8 partitions_8)

routes_round() {
	local layout
	for layout in "${LAYOUTS[@]}"; do
		in_turns "by_libnats $layout full" "by_relay $layout" "by_libnats $layout none"
	done
}

run_routes() {
	local layout
	events=$(pick 20000 100000 200000)
	start_brokers 1 plain
	postgres_for_brokers
	for layout in "${LAYOUTS[@]}"; do
		new_layout "$layout"
		check_same_messages "$layout"
	done
	each_round routes_round
	for layout in "${LAYOUTS[@]}"; do
		record_versus "$layout"
	done
}

report_routes() {
	local layout
	cat <<-TEXT
		## routes: eight streams from one relay

		Draining $events events of 256 bytes over 10,000 aggregates. js_PublishMsgAsync sends the same subjects to the same streams, over one connection.
		It is an ordinary client, and no limit. Eight streams can keep all CPUs of a small machine busy, so the rate follows the CPU time of
		client and NATS together, and the relay needs less of it for the same headers.
	TEXT
	for layout in "${LAYOUTS[@]}"; do
		printf '\nOver %s %s:\n\n' "${layout#*_}" "${layout%_*}"
		versus_table "$layout"
		target "drain over ${layout#*_} ${layout%_*} / js_PublishMsgAsync with the same headers" "${layout}_ratio_full" at_least 0.9
	done
}
