# shellcheck shell=bash disable=SC2154,SC2034
# The drains of the section "peers", with TLS and into a stream with three replicas.

# shellcheck source=bench/sections/peers.sh
. "$WORK/src/bench/sections/peers.sh"

run_peers_replicas() {
	local peer number
	read -ra peers <<<"$(pick 'outbox outbox-bare logical-inbox' 'outbox outbox-bare polling-inbox logical-inbox pgq-inbox' \
		'outbox outbox-bare polling polling-inbox logical logical-inbox pgq pgq-inbox')"
	peer_events=$(pick 10000 40000 100000)
	BUILT_COPY=$WORK/src "$WORK/src/bench/peers/run" --rounds "$rounds" --events "$peer_events" --replicas 3 --drain-only --output "$WORK/peers" "${peers[@]}"
	for ((number = 1; number <= rounds; number++)); do
		for peer in "${peers[@]}"; do
			record_drain "$peer" "$(grep "^peer=$peer round=$number " "$WORK/peers")"
		done
		record bound "$(value_of per_s "$(grep "^bounds round=$number " "$WORK/peers")")"
	done
	record_drain_ratios
}

report_peers_replicas() {
	local peer
	cat <<-TEXT
		## peers-replicas: other relays, with TLS and three replicas

		$peer_events events of 256 bytes are drained into a cluster with the TLS and the replicas that [production.md](../docs/production.md) prescribes.
		Its three servers share the CPUs with all else. CPU time is that of the relay and its sessions.
		The others send an event's id and payload, as outbox-bare does; outbox sends ten headers more.

	TEXT
	table_head '' 'drain, events/s' 'CPU, us an event'
	for peer in "${peers[@]}"; do
		table_row "$peer" "$(spread "$peer")" "$(spread "${peer}_cpu" 1)"
	done
	table_row 'outbox / best peer' "$(spread ratio_drain_outbox 2)" "$(spread ratio_cpu_outbox 2)"
	table_row 'no relay: libnats alone' "$(spread bound)" ''
	cat <<-TEXT

		The last row is the cluster's own limit on this machine: js_PublishMsgAsync with the message id as the only header, and no database.
		It reaches $(spread ratio_drain_bound 2) times the best peer's drain.
	TEXT
	for peer in outbox outbox-bare; do
		target "CPU per event, $peer / best peer" "ratio_cpu_$peer" at_most 0.333
	done
}
