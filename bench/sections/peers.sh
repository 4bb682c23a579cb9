# shellcheck shell=bash disable=SC2154,SC2034
# What users pick instead, the best of each kind, by bench/peers/run on servers of its
# own; bench/peers/README.md tells what each is and how it was tuned. That program
# alone measures all of them.

run_peers() {
	local line peer number figure
	# The slower ones take most of the time, and change no verdict.
	read -ra peers <<<"$(pick 'outbox outbox-bare logical-inbox' 'outbox outbox-bare polling-inbox logical-inbox pgq-inbox' \
		'outbox outbox-bare tutorial polling polling-inbox pto-polling pto-replication logical logical-inbox pgq pgq-inbox')"
	peer_events=$(pick 20000 50000 100000)
	BUILT_COPY=$WORK/src "$WORK/src/bench/peers/run" --rounds "$rounds" --events "$peer_events" --seconds "$(pick 2 4 4)" --rate 500 --output "$WORK/peers" "${peers[@]}"
	for ((number = 1; number <= rounds; number++)); do
		for peer in "${peers[@]}"; do
			line=$(grep "^peer=$peer round=$number " "$WORK/peers")
			record_drain "$peer" "$line"
			# one that falls behind has no latency: so long that it's nobody's best
			for figure in p50 p99; do
				if [ "$(value_of rate500_kept_up "$line")" = yes ]; then
					record "${peer}_$figure" "$(divide "$(value_of "rate500_${figure}_us" "$line")" 1000 3)"
				else
					record "${peer}_$figure" 9999
				fi
			done
		done
		line=$(grep "^bounds round=$number " "$WORK/peers")
		record bound "$(value_of per_s "$line")"
		record bound_p50 "$(divide "$(value_of p50_us "$line")" 1000 3)"
	done
	record_drain_ratios
	for figure in p50 p99; do
		record_best "best_$figure" min "_$figure"
		record_ratios "ratio_$figure" "outbox_$figure" "best_$figure"
	done
}

# record_drain PEER LINE
record_drain() {
	record "$1" "$(value_of drain_per_s "$2")"
	record_cpu "$1" "$2"
}

# record_cpu PEER LINE [PREFIX]: of the relay and its sessions together.
record_cpu() {
	record "$1_cpu" "$(awk -v a="$(value_of "${3:-}relay_cpu_us" "$2")" -v b="$(value_of "${3:-}backend_cpu_us" "$2")" 'BEGIN { print a + b }')"
}

record_drain_ratios() {
	local peer
	record_best best_drain max ''
	record_best best_cpu min _cpu
	record_ratios ratio_drain_bound bound best_drain
	for peer in outbox outbox-bare; do
		record_ratios "ratio_drain_$peer" "$peer" best_drain
		record_ratios "ratio_cpu_$peer" "${peer}_cpu" best_cpu
	done
}

# record_best NAME min|max SUFFIX: of all peers, round by round.
record_best() {
	local i peer
	local -a values
	for ((i = 1; i <= rounds; i++)); do
		record "$1" "$(for peer in "${peers[@]:2}"; do cut -d' ' -f"$i" <<<"${figures[$peer$3]}"; done |
			sort -n | if [ "$2" = min ]; then head -n 1; else tail -n 1; fi)"
	done
}

# unless_behind FIGURE [DECIMALS]: its spread, if the relay has kept up in all rounds.
unless_behind() {
	if [ "$(highest "$1")" = 9999 ]; then printf 'falls behind'; else spread "$@"; fi
}

report_peers() {
	local peer
	local -a bars=()
	cat <<-TEXT
		## peers: what users pick instead

		Each relay drains a backlog of $peer_events events of 256 bytes. Then it gets 500 transactions a second, with one event each.
		CPU time is that of the relay and its sessions during the drain. We wrote the other relays in Node, on common libraries; [peers/README.md](peers/README.md) tells how each was tuned.
		They send an event's id and payload, as outbox-bare does. By default, outbox sends ten more headers.

	TEXT
	table_head '' 'drain, events/s' 'CPU, us an event' 'commit to stream at 500/s, median, ms' 'p99, ms'
	for peer in "${peers[@]}"; do
		table_row "$peer" "$(spread "$peer")" "$(spread "${peer}_cpu" 1)" "$(unless_behind "${peer}_p50" 2)" "$(unless_behind "${peer}_p99" 1)"
		bars+=("$peer=$peer")
	done
	table_row 'outbox / best peer' "$(spread ratio_drain_outbox 2)" "$(spread ratio_cpu_outbox 2)" "$(spread ratio_p50 2)" "$(spread ratio_p99 2)"
	table_row 'no relay: libnats alone' "$(spread bound)" '' "$(spread bound_p50 2)" ''
	cat <<-TEXT

		The last row is the limit of nats-server. Its drain sends messages from memory and asks for no acknowledgement.
		Its latency counts from the call of js_PublishMsg.
	TEXT
	target 'median latency at 500/s / best peer' ratio_p50 at_most 0.5
	target '99th percentile at 500/s / best peer' ratio_p99 at_most 1
	for peer in outbox outbox-bare; do
		target "CPU per event, $peer / best peer" "ratio_cpu_$peer" at_most 0.333
	done
	plot peers 'Draining, outbox and others' 'events/s' "${bars[@]}"
}
