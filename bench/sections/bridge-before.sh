# shellcheck shell=bash disable=SC2154,SC2034
# The kit and its sidecar against those of the last release. All sources are databases of one server:
#
#   release, tree   each with the kit and a sidecar of its version
#   tenth           like tree, with a tenth of the events

# shellcheck source=bench/sections/before.sh
. "$WORK/src/bench/sections/before.sh"
# shellcheck source=bench/sections/bridge-capture.sh
. "$WORK/src/bench/sections/bridge-capture.sh"

HEADERS='{"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "X-Tenant": "acme"}'

# -------------------------------------------------------- the writer's cost

# The machine's speed drifts within seconds, so the turns are short. No sidecar runs.
compare_writers() {
	new_source release "$WORK/before"
	new_source tree
	set_up_business release tree
	business "SELECT outbox.enqueue('order', (:customer)::text, 'placed', :payload, '$HEADERS')" >"$WORK/headers.sql"
	rounds=$((2 * turns)) each_round in_turns 'cost release_us release enqueue' 'cost tree_us tree enqueue'
	rounds=$turns each_round in_turns 'cost release_headers_us release headers' 'cost plain_us tree insert' \
		'cost tree_headers_us tree headers'
	record_ratios release_headers release_headers_us plain_us
	record_ratios tree_headers tree_headers_us plain_us
}

# ----------------------------------------------------------- an idle source

# start_side SIDE ROWS: a new source with a captured table, and its sidecar.
start_side() {
	new_source "$1" "$(root_of "$1")"
	PGUSER=owner on "$1" sql -o /dev/null -c 'CREATE TABLE items (id bigint PRIMARY KEY, stock integer, note text)' \
		-c "$(insert_items "$2")" -c 'VACUUM ANALYZE items' -c "SELECT outbox.capture('items', 'items')"
	deploy "$1" "$1" 3d "$(root_of "$1")"
}

# send_after_pauses SIDE: prints each event's id, and the microsecond at which its commit returned.
# A pause lets the worker reach its longest nap. The pauses differ, so that the events meet all moments of that nap.
send_after_pauses() {
	local turn
	for ((turn = 0; turn < turns; turn++)); do
		cat <<-SQL
			SELECT FROM pg_sleep(2 + 0.2 * $turn / $turns) \gset
			SELECT outbox.enqueue('order', '$1', 'placed', '{}') AS id \gset
			SELECT :'id', (extract(epoch FROM clock_timestamp()) * 1e6)::bigint;
		SQL
	done | on "$1" sql
}

# Both sides wait at once, and their events are a second apart.
compare_first_events() {
	local other side mean
	send_after_pauses release >"$WORK/commits.release" &
	other=$!
	sleep 1
	send_after_pauses tree >"$WORK/commits.tree"
	wait "$other"
	wait_for_messages $((2 * turns))
	"$natstool" dump OUTBOX --times >"$WORK/arrivals"
	for side in release tree; do
		mean=$(awk -F '[\t|]' -v events="$turns" '
			NR == FNR { committed[$1] = $2; next }
			$4 in committed { waited += $1 / 1000 - committed[$4]; found++ }
			END { printf "%.1f", waited / events / 1000; exit found != events }' \
			"$WORK/commits.$side" "$WORK/arrivals") || die "the stream lacks events of the $side"
		record "${side}_first_ms" "$mean"
	done
}

# An idle sidecar renews its receipt once in this time.
compare_idle() {
	local side seconds=10
	local -A before
	sleep 2
	for side in release tree; do
		before[$side]=$(source_cpu_ns "$side")
	done
	sleep "$seconds"
	for side in release tree; do
		record "${side}_idle_percent" "$(divide $(($(source_cpu_ns "$side") - before[$side])) $((seconds * 10 ** 7)))"
	done
}

# --------------------------------------------------- backfills and look-ups

wait_for_messages() {
	local end=$((SECONDS + 120))
	until [ "$(stream_messages)" = "$1" ]; do
		[ "$SECONDS" -lt "$end" ] || die "the stream has $(stream_messages) messages instead of $1"
		sleep 0.02
	done
}

# time_backfill SIDE ROWS: from the call until the stream has the last row.
time_backfill() {
	local before start
	wait_on_source "$1" 3d >/dev/null
	before=$(stream_messages) start=$(date +%s%6N)
	PGUSER=owner on "$1" sql -c 'SET client_min_messages = warning' -c "CALL outbox.backfill('items')"
	wait_for_messages $((before + $2))
	record "$1_backfill" $(($2 * 1000000 / ($(date +%s%6N) - start)))
}

# look_up SIDE history|id: the mean time of a query, which is planned anew each time.
look_up() {
	local query="SELECT * FROM outbox.history('items', \$1.aggregate_id)" expected=$rounds us
	[ "$2" = history ] || query="SELECT * FROM outbox.events WHERE event_id = \$1.event_id" expected=1
	us=$(PGUSER=owner on "$1" sql <<-SQL
		CREATE FUNCTION pg_temp.time_of(sought outbox.source_event) RETURNS numeric LANGUAGE plpgsql AS \$body\$
		DECLARE
			began timestamptz := clock_timestamp();
			events bigint;
		BEGIN
			EXECUTE \$query\$$query\$query\$ USING sought;
			GET DIAGNOSTICS events = ROW_COUNT;
			ASSERT events = $expected;
			RETURN extract(epoch FROM clock_timestamp() - began) * 1e6;
		END \$body\$;
		SELECT round(avg(pg_temp.time_of(e))) FROM outbox.source_event e
		WHERE n = ANY (ARRAY(SELECT n FROM outbox.source_event WHERE aggregate_type = 'items' ORDER BY random() LIMIT 200));
	SQL
	)
	record "$1_$2_us" "$us"
}

# The backfills have left one event for each row and round.
compare_look_ups() {
	start_side tenth $((rows / 10))
	wait_until_ready tenth
	each_round time_backfill tenth $((rows / 10)) >/dev/null
	retire tenth
	on tenth sql -c 'VACUUM ANALYZE outbox.source_event'
	on tree sql -c 'VACUUM ANALYZE outbox.source_event'
	each_round in_turns 'look_up '{tenth,tree}' history' 'look_up '{tenth,tree}' id'
	record_ratios ratio_history tree_history_us tenth_history_us
	record_ratios ratio_id tree_id_us tenth_id_us
}

# ---------------------------------------------------------------------- run

run_bridge_before() {
	local figure
	turns=$(pick 3 20 100)
	rows=$(pick 2000 20000 200000)
	business_count=400
	install_release
	fresh_postgres "shared_preload_libraries = ''"
	set_up_bridge
	source_wal tree
	source_wal release "$WORK/before"
	compare_writers >/dev/null
	fresh_stream
	start_side release "$rows"
	start_side tree "$rows"
	wait_until_ready release
	wait_until_ready tree
	compare_first_events
	compare_idle
	each_round in_turns "time_backfill release $rows" "time_backfill tree $rows"
	retire release tree
	compare_look_ups
	for figure in us headers backfill first_ms idle_percent steady_wal bulk_wal; do
		record_ratios "ratio_$figure" "tree_$figure" "release_$figure" >/dev/null
	done
}

report_bridge_before() {
	cat <<-TEXT
		## bridge-before: the kit and its sidecar, against release $release

		The writers run the transaction of the section bridge, in $((2 * turns)) short turns without headers and $turns with them.
		A backfill has $rows rows, and lasts until the stream has them all. A figure without parentheses was measured once.

	TEXT
	table_head '' "release $release" 'this commit' ratio
	compare_row "the writer's CPU time without headers, us a transaction" us
	compare_row "its CPU time with a \`traceparent\` and another header / with a plain INSERT" headers 2
	compare_row 'backfill, rows/s' backfill
	single_row "the first event after a pause: commit to stream, mean of $turns, ms" first_ms
	single_row "the sidecar's session on an idle source, % of a core" idle_percent 2
	single_row 'WAL from enqueue to deletion at 500 events/s, bytes an event' steady_wal
	single_row 'the same with 1,000 events in a transaction' bulk_wal
	printf '\n'
	table_head 'a query on the source, us' "among $((rounds * rows / 10)) events" "among $((rounds * rows))" ratio
	table_row "\`history()\` of $rounds events" "$(spread tenth_history_us)" "$(spread tree_history_us)" \
		"$(spread ratio_history 2)"
	table_row "\`outbox.events\` by \`event_id\`" "$(spread tenth_id_us)" "$(spread tree_id_us)" "$(spread ratio_id 2)"

	target "the writer's CPU time without headers / release $release" ratio_us at_most 1.03
	target "the writer's CPU time with two headers / plain INSERT" tree_headers at_most 2.2
	if [ "$release" = 1.4.0 ]; then
		target "a backfill's rate / release $release" ratio_backfill at_least 1.7
		target "the first event after a pause / release $release" ratio_first_ms at_most 0.4
	fi
	target 'an idle source, % of a core' tree_idle_percent at_most 2
	target 'history() at ten times the events' ratio_history at_most 1.5
	target 'a look-up by id at ten times the events' ratio_id at_most 1.5
	target "WAL on the source at 500/s / release $release" ratio_steady_wal at_most 1.05
	target "WAL on the source in bulk / release $release" ratio_bulk_wal at_most 1.05
}
