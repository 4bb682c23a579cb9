# shellcheck shell=bash disable=SC2154,SC2034
# Sizes a million events a second, with TLS and three replicas. A drain into four partitions gives an event's CPU time in the relay
# and in all servers, and a drain into one stream gives that of a leader. From those, it calculates what a million takes.

RATE=1000000
CHECKED=(2 4 8)
# Nothing is planned to be busier than this.
LOAD=0.7
NODE_CORES=16

# needed MICROSECONDS: how many stations the rate takes, if an event takes so long at one.
needed() { awk -v rate="$RATE" -v us="$1" -v share="$LOAD" 'BEGIN { n = rate * us / 1e6 / share; print n == int(n) ? n : int(n) + 1 }'; }

# What it costs a session to enqueue, 5,000 events a transaction.
writer_costs() {
	local wal start
	export PGDATABASE=routes_1
	wal=$(wal_position)
	start=$(date +%s%N)
	enqueue_part "$events" 10000 256 order0 0 1
	record writer_us "$(divide $((($(date +%s%N) - start) / 1000)) "$events")"
	record wal_bytes "$(divide $(($(wal_position) - wal)) "$events" 0)"
	drain "$events"
	hold_relay
}

# On large machines a stream's station is its leader. Each database has one relay, and all have the same number of partitions.
size_million() {
	local leader_us
	leader_us=$(median routes_1_relay_busiest_cpu_us 2)
	databases=$(needed "$(median partitions_4_relay_cpu_us 2)")
	partitions=$((($(needed "$leader_us") + databases - 1) / databases))
	writers=$(needed "$(median writer_us 2)")
	nats_cores=$(needed "$(median partitions_4_relay_nats_cpu_us 2)")
	nodes=$(((nats_cores + NODE_CORES - 1) / NODE_CORES))
	nodes=$((nodes < 3 ? 3 : nodes))
}

run_million() {
	local layout
	local -a turns=()
	events=$(pick 20000 60000 200000)
	start_brokers
	postgres_for_brokers
	for layout in routes_1 "${CHECKED[@]/#/partitions_}"; do
		new_layout "$layout"
		turns+=("by_relay $layout")
	done
	each_round in_turns "${turns[@]}" writer_costs
	size_million
}

report_million() {
	local width
	cat <<-TEXT
		## million: sizing a million events a second

		Draining $events events of 256 bytes into a cluster of three servers, with TLS and three replicas. With four partitions, an event costs the relay
		$(median partitions_4_relay_cpu_us 1) us and all three servers $(median partitions_4_relay_nats_cpu_us 1) us. With one stream, it costs the leader $(median routes_1_relay_busiest_cpu_us 1) us.
		A session enqueues one in $(median writer_us 1) us, at 5,000 a transaction, and writes $(median wal_bytes) bytes of WAL.

	TEXT
	table_head partitions events/s 'relay CPU, us/event' 'NATS CPU, us/event'
	for width in "${CHECKED[@]}"; do
		table_row "$width" "$(spread "partitions_${width}_relay")" \
			"$(spread "partitions_${width}_relay_cpu_us" 1)" "$(spread "partitions_${width}_relay_nats_cpu_us" 1)"
	done
	cat <<-TEXT

		The following is calculated from those costs, not measured.
		Nothing in it is busy for more than $LOAD of the time. Disks and networks are left out.

	TEXT
	table_head 'for a million events a second' ''
	table_row 'databases, with one relay each' "$databases"
	table_row 'partitions of each database' "$partitions"
	table_row 'cores for enqueueing, in all' "$writers"
	table_row 'WAL in all, MB/s' "$(divide "$(($(median wal_bytes) * RATE))" 1000000 0)"
	table_row 'cores for NATS, in all' "$nats_cores"
	table_row "NATS nodes of $NODE_CORES cores" "$nodes"
}
