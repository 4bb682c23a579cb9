# shellcheck shell=bash disable=SC2154,SC2034
# The relays of the section "peers", while writers try 5,000 transactions a second.

# shellcheck source=bench/sections/peers.sh
. "$WORK/src/bench/sections/peers.sh"

LOAD=5000

run_peers_load() {
	local line peer number figure
	peers=(outbox outbox-bare polling-inbox logical-inbox pgq-inbox)
	load_seconds=$(pick 2 4 10)
	BUILT_COPY=$WORK/src "$WORK/src/bench/peers/run" --rounds "$rounds" --events 10000 --seconds "$load_seconds" \
		--rate "$LOAD" --output "$WORK/peers" "${peers[@]}"
	for ((number = 1; number <= rounds; number++)); do
		for peer in "${peers[@]}"; do
			line=$(grep "^peer=$peer round=$number " "$WORK/peers")
			record "${peer}_rate" "$(divide "$(value_of "rate${LOAD}_sent" "$line")" "$load_seconds" 0)"
			# A relay that falls behind has yet to publish some events, so it is nobody's best.
			if [ "$(value_of "rate${LOAD}_kept_up" "$line")" != yes ]; then
				for figure in p50 p99 cpu; do record "${peer}_$figure" 9999; done
				continue
			fi
			record_cpu "$peer" "$line" "rate${LOAD}_"
			for figure in p50 p99; do
				record "${peer}_$figure" "$(divide "$(value_of "rate${LOAD}_${figure}_us" "$line")" 1000 3)"
			done
		done
	done
	record_best best_rate max _rate
	record_best best_p50 min _p50
	record_best best_p99 min _p99
	record_best best_cpu min _cpu
	for figure in rate p50 p99 cpu; do
		record_ratios "ratio_$figure" "outbox_$figure" "best_$figure"
	done
}

report_peers_load() {
	local peer
	cat <<-TEXT
		## peers-load: other relays, at $LOAD transactions a second

		Four sessions try to commit $LOAD transactions a second for $load_seconds s, each with one event of 256 bytes.
		They share the CPUs with the relay, so they commit fewer if the machine is full.
		CPU time is that of the relay and its sessions. The last row compares with the best other relay of each round and column.

	TEXT
	table_head '' 'committed, transactions/s' 'commit to stream, median, ms' 'p99, ms' 'CPU, us an event'
	for peer in "${peers[@]}"; do
		table_row "$peer" "$(spread "${peer}_rate")" "$(unless_behind "${peer}_p50" 2)" "$(unless_behind "${peer}_p99" 1)" "$(unless_behind "${peer}_cpu")"
	done
	table_row 'outbox / best peer' "$(spread ratio_rate 2)" "$(spread ratio_p50 2)" "$(spread ratio_p99 2)" "$(spread ratio_cpu 2)"
	target "transactions a second, of $LOAD" outbox_rate at_least $((LOAD * 95 / 100)) 0
	target 'median latency under load / best peer' ratio_p50 at_most 0.5
	target '99th percentile under load / best peer' ratio_p99 at_most 1
	target 'CPU per event under load / best peer' ratio_cpu at_most 0.5
}
