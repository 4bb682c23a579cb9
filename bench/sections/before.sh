# shellcheck shell=bash disable=SC2154,SC2034
# A database without routes: this tree against the last release, which is built from the git history.

# with_version release|tree: in a new cluster.
with_version() {
	local PG_BIN=$PG_BIN pid cpu
	[ "$1" = tree ] || PG_BIN=$WORK/before$PG_BIN
	fresh_stream
	fresh_postgres
	new_database postgres
	[ "$1" = tree ] || [ "$(sql -c "SELECT extversion FROM pg_extension WHERE extname = 'outbox'")" = "$release" ] ||
		die "the server does not run release $release"
	hold_relay
	pid=$(relay_pid)
	cpu=$(cpu_us "$pid")
	enqueue_backlog "$events" 10000
	record "$1_enqueue" "$enqueue_rate"
	fresh_stream
	measure_drain "$1_drain" "$events"
	record "$1_cpu_us" "$(divide $(($(cpu_us "$pid") - cpu)) "$events")"
	[ "$(stream_messages)" = "$events" ] || die "the stream does not have $events messages"
}

# probe release|tree: a fifth of a second of single events.
probe() {
	local line
	line=$("$bench/latency" -d "${servers[$1]}" --count 200 --warm-up 30)
	record "$1_total_us" "$(value_of total_p50_us "$line")"
	record "$1_acked_us" "$(value_of acked_p50_us "$line")"
}

# write_unthrottled release|tree SESSIONS: the next turn begins when all is published.
write_unthrottled() {
	run_pgbench "$WORK/before/writer.sql" "$2" -T 2 "${servers[$1]}"
	record "$1_writers_$2" "$tps"
	[ "$(sql -d "${servers[$1]}" -c "SELECT outbox.flush('5 min')")" = t ] || die "the relay of the $1 falls behind $2 writers"
}

# The machine's speed drifts by a third within seconds. So both servers run at once, and take many short turns.
compare_side_by_side() {
	local sessions
	local -A servers
	local release_bin=$WORK/before$PG_BIN
	fresh_stream
	fresh_postgres
	new_database postgres
	servers[tree]="host=$PGHOST port=$PGPORT"
	# bench/run knows only of the first server.
	trap 'PG_DATA=$WORK/before/pg stop_postgres' EXIT
	WORK=$WORK/before PG_BIN=$release_bin start_postgres "outbox.nats_url = '$NATS_URL'" 'shared_buffers = 512MB' 'jit = off' \
		'max_wal_size = 16GB' 'checkpoint_timeout = 1h'
	new_database postgres
	servers[release]="host=$PGHOST port=$PGPORT"
	rounds=$turns each_round in_turns 'probe release' 'probe tree' >/dev/null
	cat >"$WORK/before/writer.sql" <<-'SQL'
		\set id random(1, 10000)
		SELECT outbox.enqueue('order', :id::text, 'placed', :payload::jsonb);
	SQL
	for sessions in 4 32; do
		rounds=$writer_turns each_round in_turns "write_unthrottled release $sessions" "write_unthrottled tree $sessions" >/dev/null
	done
	stop_postgres
}

run_before() {
	local figure
	events=$(pick 20000 200000 200000)
	turns=$(pick 10 150 400)
	writer_turns=$(pick 2 20 60)
	install_release
	each_round in_turns 'with_version release' 'with_version tree'
	compare_side_by_side
	for figure in drain cpu_us enqueue total_us acked_us writers_4 writers_32; do
		record_ratios "ratio_$figure" "tree_$figure" "release_$figure" >/dev/null
	done
}

report_before() {
	cat <<-TEXT
		## before: no routes, against release $release

		$events events of 256 bytes over 10,000 aggregates are enqueued by two sessions and then drained. Each turn has a new cluster.
		Enqueueing has its targets in the sections enqueue and bulk.
		For latency, both servers run at once and take $turns turns of 200 events each.
		Writers take $writer_turns turns of two seconds, and commit one event a transaction as fast as they can.

	TEXT
	table_head '' "release $release" 'this commit' ratio
	compare_row 'drain, events/s' drain
	compare_row 'relay CPU, us/event' cpu_us 1
	compare_row 'enqueue, events/s' enqueue
	compare_row 'one event at a time: call to ack, median, us' total_us
	compare_row 'one event at a time: commit to ack, median, us' acked_us
	compare_row '4 writers, transactions/s' writers_4
	compare_row '32 writers, transactions/s' writers_32
	target "32 writers / release $release" ratio_writers_32 at_least 0.95
	target "drain / release $release" ratio_drain at_least 0.97
	target "call to ack / release $release" ratio_total_us at_most 1.05
	target "commit to ack / release $release" ratio_acked_us at_most 1.05
}
