# shellcheck shell=bash disable=SC2154,SC2034
# The relay's drain against libnats alone, on the servers of start_brokers. A layout says where $events events go:
# "single" to the default stream, "routes_N" by aggregate type to N streams, "partitions_N" to N partitions of one route.
# Each layout has a database of its name. Figures are named LAYOUT_relay, LAYOUT_full and LAYOUT_none.

# streams_of LAYOUT: one line for each stream, with its name and its subjects.
streams_of() {
	local number
	[ "$1" != single ] || echo 'OUTBOX outbox.>'
	for ((number = 0; number < $(width_of "$1"); number++)); do
		case $1 in
			routes_*) echo "ORDER$number order$number.>" ;;
			partitions_*) echo "ORDERS_$number orders.$number.>" ;;
		esac
	done
}

width_of() { if [ "$1" = single ]; then echo 1; else echo "${1#*_}"; fi; }

empty_streams() {
	local name subjects job
	local -a jobs=()
	while read -r name subjects; do
		empty_stream_elsewhere "$name" "$subjects" &
		jobs+=($!)
	done < <(streams_of "$1")
	for job in "${jobs[@]}"; do
		wait "$job"
	done
}

# check_stored LAYOUT
check_stored() {
	local name stored=0
	while read -r name _; do
		stored=$((stored + $(value_of messages "$("$natstool" info "$name")")))
	done < <(streams_of "$1")
	[ "$stored" = "$events" ] || die "the streams of $1 have $stored messages instead of $events"
}

# record_costs FIGURE CLIENT-CPU SERVERS-CPU-BEFORE: per event, also of all servers together and of the busiest one.
record_costs() {
	local all busiest
	read -r all busiest < <(awk -v before="$3" -v now="$(brokers_cpu_us)" 'BEGIN {
		split(before, b, " ")
		for (i = split(now, n, " "); i > 0; i--) { used = n[i] - b[i]; all += used; if (used > most) most = used }
		printf "%.0f %.0f\n", all, most }')
	record "$1_cpu_us" "$(divide "$2" "$events")"
	record "$1_nats_cpu_us" "$(divide "$all" "$events")"
	record "$1_busiest_cpu_us" "$(divide "$busiest" "$events")"
}

# by_relay LAYOUT: the held relay reads ahead, which counts as its CPU time.
by_relay() {
	local pid cpu servers_cpu aggregate_types=
	export PGDATABASE=$1
	[[ $1 != routes_* ]] || aggregate_types=$(width_of "$1")
	pid=$(relay_pid)
	cpu=$(cpu_us "$pid")
	enqueue_backlog "$events" 10000
	empty_streams "$1"
	servers_cpu=$(brokers_cpu_us)
	drain "$events"
	record_costs "$1_relay" $(($(cpu_us "$pid") - cpu)) "$servers_cpu"
	record "$1_relay" "$(divide "$drained" "$seconds" 0)"
	hold_relay
	check_stored "$1"
}

# by_libnats LAYOUT full|none: with the relay's headers or with the message id alone. A relay has a window for each
# stream and reads four windows ahead, so libnats gets as many.
by_libnats() {
	local servers_cpu width stream
	local -a spread=()
	width=$(width_of "$1")
	read -r stream _ <<<"$(streams_of "$1")"
	[ "$1" = single ] || spread=("--${1%_*}" "$width")
	empty_streams "$1"
	servers_cpu=$(brokers_cpu_us)
	time_limit --stream "$stream" --count "$events" --window $((WINDOW * (width < 4 ? width : 4))) --headers "$2" --database "$1" "${spread[@]}"
	record_costs "$1_$2" "$cpu" "$servers_cpu"
	record "$1_$2" "$(value_of events_per_s "$line")"
	check_stored "$1"
}

# The subjects, payload sizes and headers in a layout's streams, without what differs from run to run.
shape_of_streams() {
	local name
	while read -r name _; do
		"$natstool" dump "$name" | awk -F '\t' '{
			shape = $2 " " length($5)
			for (i = 6; i <= NF; i++) {
				split($i, header, "=")
				shape = shape " " (header[1] ~ /^(Nats-Msg-Id|ce-id|ce-time|ce-sequence)$/ ? header[1] ":" length($i) : $i)
			}
			print shape }' | sort
	done < <(streams_of "$1")
}

# Fails unless libnats alone sends what the relay sends. This also warms both up; its figures are dropped.
check_same_messages() {
	local events=2000
	local -A figures=()
	by_relay "$1" >/dev/null
	shape_of_streams "$1" >"$WORK/shape.relay"
	by_libnats "$1" full >/dev/null
	shape_of_streams "$1" >"$WORK/shape.libnats"
	[ -s "$WORK/shape.relay" ] || die "the streams of $1 are empty"
	cmp -s "$WORK/shape.relay" "$WORK/shape.libnats" ||
		die "bench/limit.c does not send the relay's messages: $(head -n 1 "$WORK/shape.relay" "$WORK/shape.libnats")"
}

# The relay must not create a stream in the moment between its deletion and its creation here.
postgres_for_brokers() {
	fresh_postgres 'outbox.stream_create = off' 'max_worker_processes = 24' "outbox.tls_ca_file = '$certificate'"
}

# new_layout LAYOUT: its database, with a relay that is connected to all streams, and held.
new_layout() {
	local width
	width=$(width_of "$1")
	empty_streams "$1"
	new_database "$1"
	case $1 in
		routes_*) sql -o /dev/null -c "SELECT outbox.route('order' || n, 'ORDER' || n) FROM generate_series(0, $width - 1) n" ;;
		partitions_*) sql -o /dev/null -c "SELECT outbox.route('order', 'ORDERS', partitions => $width)" ;;
	esac
	wait_for 60 "SELECT bool_and(state = 'active') FROM outbox.stream_status" || die "the relay does not reach the streams of $1"
	hold_relay
}

# record_versus LAYOUT: the ratios, after the last round.
record_versus() {
	record_ratios "$1_ratio_full" "$1_relay" "$1_full"
	record_ratios "$1_ratio_none" "$1_relay" "$1_none"
}

# versus_table LAYOUT
versus_table() {
	local row
	table_head '' events/s 'client CPU, us/event' 'NATS CPU, us/event' 'relay / this'
	table_row relay "$(spread "$1_relay")" "$(spread "$1_relay_cpu_us" 1)" "$(spread "$1_relay_nats_cpu_us" 1)" ''
	for row in 'full=js_PublishMsgAsync, the same headers' 'none=js_PublishMsgAsync, only the message id'; do
		table_row "${row#*=}" "$(spread "$1_${row%=*}")" "$(spread "$1_${row%=*}_cpu_us" 1)" "$(spread "$1_${row%=*}_nats_cpu_us" 1)" \
			"$(spread "$1_ratio_${row%=*}" 2)"
	done
}
