# shellcheck shell=bash disable=SC2154,SC2034
# Events are drained by the relay, and then outbox.verify() looks for them in the stream:
# its speed, its memory, and how long a live event takes beside it.

# watch_worker: until it is killed, writes the largest private memory of a replay worker, in kB, to $WORK/verify.kb.
# Resident memory as a whole would include the shared buffers that the worker has touched.
watch_worker() {
	local postmaster pid kb most=0
	postmaster=$(head -n 1 "$PG_DATA/postmaster.pid")
	while sleep 0.05; do
		pid=$(pgrep -n -P "$postmaster" -f 'outbox replay') || continue
		kb=$(awk '$1 == "RssAnon:" { print $2 }' "/proc/$pid/status" 2>/dev/null) || continue
		if ((${kb:-0} > most)); then
			most=$kb
			echo "$most" >"$WORK/verify.kb"
		fi
	done
}

# verify_all [SUFFIX of the figures]
verify_all() {
	local start end result watcher
	rm -f "$WORK/verify.kb"
	watch_worker &
	watcher=$!
	start=$(date +%s%N)
	result=$(sql -c "SELECT checked || ' ' || missing + expired + unverifiable + duplicated + out_of_order FROM outbox.verify()")
	end=$(date +%s%N)
	kill "$watcher"
	wait "$watcher" || true
	[ "$result" = "$stored 0" ] || die "events checked and findings are $result instead of $stored 0"
	[ -s "$WORK/verify.kb" ] || die 'the worker of the verify was not seen'
	record "verify${1:-}" "$(divide "$((stored * 1000))" "$(((end - start) / 1000000))" 0)"
	record "memory${1:-}" "$(divide "$(cat "$WORK/verify.kb")" 1024 1)"
}

# drain_more EVENTS FIGURE: log and stream grow by a fresh backlog.
drain_more() {
	enqueue_backlog "$1" 10000
	measure_drain "$2" "$1"
	stored=$((stored + $1))
}

drain_and_verify() {
	drain_more "$step" drain
	verify_all
}

# live NAME: how long live events, 200 in a second, took until they were acknowledged.
live() {
	line=$("$bench/paced" --rate 200 --sessions 2 --batch 1 --warm-up 100 --count "$((200 * live_seconds))")
	record "$1_p99_us" "$(value_of acked_p99_us "$line")"
	stored=$((stored + 100 + 200 * live_seconds))
}

# One verify follows another, so live events meet each phase as often as in a long one: log, stream and sorting.
# The rate is that of the verifies that began and ended beside live events.
live_beside_verify() {
	local caller
	touch "$WORK/verify.on"
	: >"$WORK/verify.runs"
	(
		sleep 0.3
		while [ -e "$WORK/verify.on" ]; do
			sql -c 'SELECT checked, extract(epoch FROM clock_timestamp() - now()) FROM outbox.verify()' >>"$WORK/verify.runs"
		done
	) &
	caller=$!
	live beside
	moved=$(awk -F '|' '{ n += $1; s += $2 } END { if (s > 0) printf "%d", n / s }' "$WORK/verify.runs")
	rm "$WORK/verify.on"
	wait "$caller"
	[ -n "$moved" ] || die 'no verify has ended beside the live events'
	record beside_read "$moved"
}

# read_bare RATE: asks for the headers of so many messages in a second, 32 at a time, and does nothing with them.
# At the stream's end it begins again, with a new consumer.
read_bare() {
	local name api="\$JS.API.CONSUMER" config receiver asked=0 start=${EPOCHREALTIME/[.,]/}
	exec 3<>"/dev/tcp/127.0.0.1/$NATS_PORT" 4<> <(:)
	cat <&3 >"$WORK/bare.out" &
	receiver=$!
	printf '%s\r\n' 'CONNECT {"verbose":false,"headers":true}' 'SUB _INBOX.bare 1' >&3
	while [ -e "$WORK/bare.on" ]; do
		read -r -t 0.002 -u 4 || true
		for (( ; asked * 1000000 < (${EPOCHREALTIME/[.,]/} - start) * $1; asked += 32)); do
			if ((asked % (stored / 32 * 32) == 0)); then
				name=bare_${round}_$asked
				config='{"stream_name":"OUTBOX","config":{"name":"'$name'","ack_policy":"none","headers_only":true,"mem_storage":true}}'
				printf '%s\r\n' "PUB $api.CREATE.OUTBOX.$name _INBOX.bare ${#config}" "$config" >&3
				read -r -t 0.005 -u 4 || true
			fi
			printf '%s\r\n' "PUB $api.MSG.NEXT.OUTBOX.$name _INBOX.bare 2" 32 >&3
		done
	done
	kill "$receiver"
}

# This shows what nats-server's own work costs for as many messages as the verify has just read.
live_beside_bare() {
	local reader start=${EPOCHREALTIME/[.,]/}
	touch "$WORK/bare.on"
	read_bare "$moved" &
	reader=$!
	live bare
	rm "$WORK/bare.on"
	wait "$reader"
	line=$(grep -c '^HMSG' "$WORK/bare.out") || die 'the bare reader got no messages'
	record bare_read "$(divide "$((line * 1000000))" "$((${EPOCHREALTIME/[.,]/} - start))" 0)"
}

live_beside_both() {
	local moved
	live_beside_verify
	live_beside_bare
}

# begin_with EVENTS FIGURE: a new cluster and stream.
begin_with() {
	stored=0
	fresh_postgres
	fresh_stream
	new_database postgres
	hold_relay
	drain_more "$@"
}

# A verify slows down for live events, so it has few events here.
live_round() {
	begin_with "$few" first
	release_relay
	in_turns 'live alone' live_beside_both
}

run_verify() {
	events=$(pick 200000 1000000 1000000)
	step=$(pick 50000 100000 100000)
	many=$(pick 0 0 10000000)
	live_seconds=$(pick 12 20 20)
	few=$(pick 6000 20000 20000)
	each_round live_round
	record_ratios p99_ratio beside_p99_us alone_p99_us
	record_ratios bare_ratio bare_p99_us alone_p99_us
	record_ratios over_bare beside_p99_us bare_p99_us
	begin_with "$((events - step))" filled
	each_round drain_and_verify
	record_ratios ratio verify drain
	((many > 0)) || return 0
	drain_more "$((many - stored))" drain_many
	verify_all _many
}

report_verify() {
	cat <<-TEXT
		## verify: the stream, compared with the log

		The events have 256 bytes and 10,000 aggregates. In each round the relay drains $step more of them, and then one call of \`outbox.verify()\`
		checks all that there are: $events in the first round.
		Memory is the largest private memory of its worker (RssAnon), read every 50 ms.

	TEXT
	table_head '' events/s 'memory, MB'
	table_row 'relay, drain' "$(spread drain)" ''
	table_row 'verify' "$(spread verify)" "$(spread memory 1)"
	((many == 0)) || table_row "verify of $many" "$(spread verify_many)" "$(spread memory_many 1)"
	cat <<-TEXT

		Before that, from $few events on, 200 live events in a second come for $live_seconds s: alone, while one verify follows another, and beside a bare
		reader of headers that reads as many messages. The time is from commit to acknowledgement.

	TEXT
	table_head 'live events' 'p99, us' 'p99 / alone' 'messages read in a second'
	table_row 'alone' "$(spread alone_p99_us)" '' ''
	table_row 'beside a verify' "$(spread beside_p99_us)" "$(spread p99_ratio 2)" "$(spread beside_read)"
	table_row 'beside a bare reader' "$(spread bare_p99_us)" "$(spread bare_ratio 2)" "$(spread bare_read)"
	target 'verify / drain' ratio at_least 1
	target 'memory of a verify, MB' memory at_most 64 1
	((many == 0)) || target "memory of a verify of $many events, MB" memory_many at_most 64 1
	target 'live p99 beside a verify / beside a bare client' over_bare at_most 1.25
}
