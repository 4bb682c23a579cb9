# shellcheck shell=bash disable=SC2154,SC2034
# Both editions against Debezium, which bench/debezium/run starts. In each round, each product gets a new cluster, and
# has the machine to itself. bench/README.md lists the variables that choose products, rows and sizes.
#
#   debezium     with bench/debezium/tuned.properties
#   messages     the same, but the writers call pg_logical_emit_message() and fill no table
#   eager        the same as debezium, but it polls every millisecond
#   small        the same as debezium, but with a heap of 256 MB
#   defaults     Debezium without tuning. It runs in the first round only, as do eager and small
#   extension    the extension
#   kit          the kit, and outbox-sidecar with its default settings
#   libnats      no database: a drain with acknowledgements, and one without as "unacked", the limit of nats-server
#   insert       the writers fill Debezium's table, which nobody reads; then also beside libnats alone
#   nothing      the writers alone, with a function that stores no event
#
# The kit's turn ends with references, named copy_*: one COPY of its rows into the sidecar, alone and beside libnats.
# A product's database has its name, and its figures are named PRODUCT_FIGURE.

# shellcheck source=bench/sections/bridge.sh
. "$WORK/src/bench/sections/bridge.sh"

read -ra PRODUCTS <<<"${BENCH_PRODUCTS:-debezium extension kit libnats insert nothing messages eager small defaults}"
ROWS=${BENCH_ROWS:-writers latency drain equal}
# The kit's latency is also measured with these values of outbox.bridge_read_interval, as the products kit_VALUE.
read -ra READ_INTERVALS <<<"${BENCH_READ_INTERVALS-4 20}"
BACKLOG=${BENCH_EVENTS:-$(pick 10000 100000 500000)}
RUN_SECONDS=${BENCH_SECONDS:-$(pick 1 4 15)}
WARM_UP_EVENTS=$(pick 10000 200000 500000)
RATE=200
WRITERS=4
DEBEZIUM=$WORK/src/bench/debezium
# The processes that a product runs in the database.
OF_PRODUCT="usename IN ('debezium', 'sidecar') OR backend_type LIKE 'outbox%'"

has_row() { [[ " $ROWS " == *" $1 "* ]]; }

is_debezium() { [[ $1 =~ debezium|messages|eager|small|defaults ]]; }

# ---------------------------------------------------------------- products

debezium_properties() {
	cat "$DEBEZIUM/defaults.properties"
	printf '%s\n' database.hostname=127.0.0.1 "database.port=$PGPORT" database.user=debezium "database.dbname=$1" \
		"offset.storage.file.filename=$WORK/offsets" "sink.nats.url=$NATS_URL"
	[ "$1" != defaults ] || return 0
	cat "$DEBEZIUM/tuned.properties"
	[ "$1" != messages ] || cat "$DEBEZIUM/messages.properties"
	[ "$1" != eager ] || echo poll.interval.ms=1
	tr ' ' '\n' <<<"${BENCH_PROPERTIES:-}"
}

start_debezium() {
	[ "$1" != small ] || local -x JAVA_OPTS='-Xmx256m -XX:+UseParallelGC'
	sql -c 'CREATE ROLE debezium LOGIN SUPERUSER' -c "CREATE DATABASE $1"
	if [ "$1" = messages ]; then set_up_side "$1" debezium_messages.sql; else set_up_side "$1" debezium.sql; fi
	rm -f "$WORK/offsets"
	debezium_properties "$1" >"$WORK/debezium.properties"
	"$DEBEZIUM/run" "$WORK/debezium.properties" </dev/null >"$WORK/$1.log" 2>&1 &
	pids[$1]=$!
	wait_for 60 "SELECT count(*) = 1 FROM pg_stat_replication WHERE state = 'streaming'" ||
		die "Debezium does not start: $(tail -n 20 "$WORK/$1.log")"
}

# Debezium's writers call PL/pgSQL, which keeps its plans. The SQL function of outbox.sql would plan for each event.
enqueue_by_plpgsql() {
	on "$1" sql -c "CREATE OR REPLACE FUNCTION peer.enqueue(aggregate text, payload text) RETURNS void LANGUAGE plpgsql
		AS \$\$BEGIN PERFORM outbox.enqueue_text('order', aggregate, 'placed', payload); END\$\$"
}

start_product() {
	fresh_stream
	case $1 in
		extension) fresh_postgres 'outbox.stream_create = off' ;;
		kit) fresh_postgres "shared_preload_libraries = ''" ;;
		*)
			is_debezium "$1" || die "there is no product $1"
			fresh_postgres "shared_preload_libraries = ''" 'wal_level = logical'
			;;
	esac
	set_up_bridge
	trap 'let_reader_go; retire "${!pids[@]}"' EXIT
	case $1 in
		extension)
			new_database extension
			set_up_side extension outbox.sql
			;;
		kit) start_version kit 3d ;;
		*) start_debezium "$1" ;;
	esac
	is_debezium "$1" || enqueue_by_plpgsql "$1"
}

# configure EDITION CLAUSE: ALTER SYSTEM on the server that publishes.
configure() {
	local -a command=(sql -o /dev/null -c "ALTER SYSTEM $2" -c 'SELECT pg_reload_conf()')
	if [ "$1" = kit ]; then at_sidecar kit "${command[@]}"; else "${command[@]}"; fi
}

# Stops the process that reads the events. A product then stays warm, and cannot read ahead while its backlog grows.
stop_reader() {
	case $1 in
		extension) reader=$(relay_pid) ;;
		kit) reader=$(bridge_pid kit) ;;
		*) reader=$(sql -c 'SELECT pid FROM pg_stat_replication') ;;
	esac
	kill -STOP "$reader"
}

let_reader_go() {
	[ -z "${reader:-}" ] || kill -CONT "$reader"
	reader=
}

# Waits until an edition has recorded what it has published. Debezium only writes an offset, so nothing waits for it.
settle() {
	case $1 in
		extension) [ "$(sql -c "SELECT outbox.flush('1 min')")" = t ] || die 'the relay does not settle' ;;
		kit) wait_on_source kit 3d >/dev/null ;;
	esac
}

# ------------------------------------------------------------ CPU and memory

database_cpu_us() { family_cpu_us "$(head -n 1 "$PG_DATA/postmaster.pid")"; }

# outside_cpu_us PRODUCT: of the JVM or the sidecar.
outside_cpu_us() { if [ -n "${pids[$1]:-}" ]; then family_cpu_us "${pids[$1]}"; else echo 0; fi; }

# The status files of all processes of a product, inside the database and outside.
status_files() {
	{
		sql -c "SELECT pid FROM pg_stat_activity WHERE $OF_PRODUCT"
		[ -z "${pids[$1]:-}" ] || family_of "${pids[$1]}"
	} | sed 's,.*,/proc/&/status,'
}

# sum_of KEY: of the lines "KEY: NUMBER kB" of its input.
sum_of() { awk -v key="$1:" '$1 == key { sum += $2 } END { print sum + 0 }'; }

# A sidecar's shared buffers count, because only it needs them. Those of the database don't.
shared_kb() { if [ -n "${pids[$1]:-}" ]; then family_files "${pids[$1]}" smaps_rollup | sum_of Pss_Shmem; else echo 0; fi; }

# watch_drain EVENTS STATUS-FILE...: waits until the stream has so many, and leaves the peak of private memory in
# $peak_kb. It does without stream.js, because the start of Node.js would take a core from the product.
watch_drain() {
	local now end=$((SECONDS + 300))
	peak_kb=0
	while true; do
		sleep 0.2
		now=$({ cat /dev/null "${@:2}" 2>/dev/null || true; } | sum_of RssAnon)
		peak_kb=$((now > peak_kb ? now : peak_kb))
		[ "$(stream_messages)" -lt "$1" ] || return 0
		[ "$SECONDS" -lt "$end" ] || die "the stream has only $(stream_messages) of $1 events"
	done
}

# -------------------------------------------------------------------- rows

# record_per_event FIGURE TOTAL
record_per_event() { record "$1" "$(divide "$2" "$BACKLOG")"; }

record_bytes() { record_per_event "$1_bytes" "$(value_of bytes "$("$natstool" info OUTBOX)")"; }

# drain_backlog PRODUCT NAME: the time counts from the signal to the reader until the stream stores the last message.
drain_backlog() {
	local database outside nats go
	local -a files
	start_counting "$1"
	mapfile -t files < <(status_files "$1")
	stop_reader "$1"
	enqueue_numbered "$1" "$BACKLOG"
	database=$(database_cpu_us) outside=$(outside_cpu_us "$1") nats=$(cpu_us "$NATS_PID")
	go=$(date +%s%N)
	let_reader_go
	watch_drain "$BACKLOG" "${files[@]}"
	settle "$1"
	database=$(($(database_cpu_us) - database)) outside=$(($(outside_cpu_us "$1") - outside))
	record_per_event "$2_nats_us" $(($(cpu_us "$NATS_PID") - nats))
	record_per_event "$2_cpu_us" $((database + outside))
	record_per_event "$2_database_us" "$database"
	record "$2_mb" "$(divide $((peak_kb + $(shared_kb "$1"))) 1024 1)"
	record_bytes "$2"
	check_arrivals "$1" "$BACKLOG" --go "$go"
	record "$2_rate" "$(value_of per_s "$line")"
}

# drain_by_libnats NAME OPTION...
drain_by_libnats() {
	local nats
	fresh_stream
	nats=$(cpu_us "$NATS_PID")
	time_limit --stream OUTBOX --count "$BACKLOG" --window "$WINDOW" "${@:2}"
	record_per_event "$1_nats_us" $(($(cpu_us "$NATS_PID") - nats))
	record_per_event "$1_cpu_us" "$cpu"
	record_bytes "$1"
	record "$1_rate" "$(value_of events_per_s "$line")"
}

# The least that a sidecar with a log does: it reads the source's rows, and stores them durably with the log's indexes.
copy_rows() {
	local columns='event_id, created_at, priority, payload_kind, id_given, aggregate_type, aggregate_id, event_type, payload'
	on kit sql -c "COPY (SELECT n, (n >> 16 << 56) + abs(hashtext(aggregate_id)::bigint), $columns FROM outbox.source_event
		WHERE n > (SELECT max(n) - $BACKLOG FROM outbox.source_event) ORDER BY n) TO STDOUT (FORMAT binary)" |
		at_sidecar kit sql -c "COPY copied (position, agg_key, $columns) FROM STDIN (FORMAT binary)"
}

# drain_by_copy NAME [OPTION...]: with options, libnats publishes as many messages meanwhile, and waits for no row.
# The time counts until both have ended. The CPU time leaves out psql, which only passes the rows on.
drain_by_copy() {
	local database outside nats start copier cpu=0
	fresh_stream
	at_sidecar kit sql -c 'CREATE TABLE copied (LIKE outbox.log_0 INCLUDING ALL)'
	database=$(database_cpu_us) outside=$(outside_cpu_us kit) nats=$(cpu_us "$NATS_PID")
	start=$(date +%s%6N)
	copy_rows &
	copier=$!
	[ $# = 1 ] || time_limit --stream OUTBOX --count "$BACKLOG" --window "$WINDOW" "${@:2}"
	wait "$copier"
	record "$1_rate" $((BACKLOG * 1000000 / ($(date +%s%6N) - start)))
	database=$(($(database_cpu_us) - database)) outside=$(($(outside_cpu_us kit) - outside))
	record_per_event "$1_cpu_us" $((database + outside + cpu))
	record_per_event "$1_database_us" "$database"
	[ $# = 1 ] || record_per_event "$1_nats_us" $(($(cpu_us "$NATS_PID") - nats))
	[ "$(at_sidecar kit sql -c 'SELECT count(*) FROM copied')" = "$BACKLOG" ] || die "the copy lacks rows"
	at_sidecar kit sql -c 'DROP TABLE copied'
}

# at_steady_rate PRODUCT NAME: within a round, all products get their events at the same random moments.
at_steady_rate() {
	local start sessions database outside us
	start_counting "$1"
	database=$(database_cpu_us) outside=$(outside_cpu_us "$1")
	sessions=$(sessions_cpu_ns "$OF_PRODUCT")
	start=$(date +%s%6N)
	send "$1" -c "$WRITERS" -R "$RATE" -T $((RUN_SECONDS + 1)) --random-seed="$round"
	us=$(($(date +%s%6N) - start))
	record "$2_percent" "$(divide $((($(sessions_cpu_ns "$OF_PRODUCT") - sessions) / 10)) "$us")"
	record "$2_whole_percent" "$(divide $((($(database_cpu_us) - database) * 100)) "$us")"
	record "$2_outside_percent" "$(divide $((($(outside_cpu_us "$1") - outside) * 100)) "$us")"
	check_arrivals "$1" "$(wc -l <"$sent")" --log "$sent" --warm-up 1
	record "$2_p50_ms" "$(divide "$(value_of p50_us "$line")" 1000 3)"
	record "$2_p99_ms" "$(divide "$(value_of p99_us "$line")" 1000 3)"
}

at_read_intervals() {
	local interval
	for interval in "${READ_INTERVALS[@]}"; do
		configure kit "SET outbox.bridge_read_interval = $interval"
		at_steady_rate kit "kit_$interval"
		configure kit 'RESET outbox.bridge_read_interval'
	done
}

# A product that falls behind leaves more of the CPUs to the writers, so its backlog is recorded too.
at_full_speed() {
	local stored committed
	start_counting "$1"
	send "$1" -c "$WRITERS" -T "$RUN_SECONDS"
	stored=$(stream_messages)
	committed=$(wc -l <"$sent")
	record "$1_commits" $((committed / RUN_SECONDS))
	record "$1_behind" $((committed - stored))
	check_arrivals "$1" "$committed"
}

# The JVM compiles its code for large transactions and for small ones. The editions only need to make their plans.
warm_up() {
	local count=1000
	! is_debezium "$1" || count=$WARM_UP_EVENTS
	enqueue_numbered "$1" "$count"
	send "$1" -c "$WRITERS" -t $((count / 10 / WRITERS))
	watch_drain $((count + $(wc -l <"$sent")))
	settle "$1"
}

# Debezium's usual message is the small one, so its one drain stands in both tables.
measure_product() {
	start_product "$1"
	warm_up "$1"
	! has_row writers || at_full_speed "$1"
	if has_row latency; then
		at_steady_rate "$1" "$1"
		[ "$1" != kit ] || at_read_intervals
	fi
	if has_row drain || { has_row equal && is_debezium "$1"; }; then
		drain_backlog "$1" "$1"
	fi
	if has_row equal && ! is_debezium "$1"; then
		configure "$1" "SET outbox.envelope = 'bare'"
		drain_backlog "$1" "$1_bare"
	fi
	[ "$1" != kit ] || measure_copies
	retire "${!pids[@]}"
	stop_postgres
}

measure_copies() {
	if has_row drain; then
		drain_by_copy copy
		drain_by_copy copy_libnats --headers full
		drain_by_copy copy_unacked --headers full --unacked
	fi
	if has_row equal; then
		drain_by_copy copy_libnats_bare --headers none
		drain_by_copy copy_unacked_bare --headers none --unacked
	fi
}

measure_libnats() {
	if has_row latency; then
		run_limit --count $((RATE * RUN_SECONDS)) --rate "$RATE" --headers full --send-asap
		record libnats_percent "$(divide "$cpu" $((RUN_SECONDS * 10000)) 2)"
	fi
	if has_row drain; then
		drain_by_libnats libnats --headers full
		drain_by_libnats unacked --headers full --unacked
	fi
	if has_row equal; then
		drain_by_libnats libnats_bare --headers none
		drain_by_libnats unacked_bare --headers none --unacked
	fi
}

# write_alone PRODUCT: leaves the commits a second in $commits.
write_alone() {
	send "$1" -c "$WRITERS" -T "$RUN_SECONDS"
	commits=$(($(wc -l <"$sent") / RUN_SECONDS))
}

# libnats publishes at the rate of the last run. That of the writers alone is too high, so only the second run counts.
write_beside_libnats() {
	local publisher
	for _ in 1 2; do
		fresh_stream
		time_limit --stream OUTBOX --count $((commits * RUN_SECONDS)) --rate "$commits" --headers full &
		publisher=$!
		write_alone insert
		wait "$publisher"
	done
	record insert_libnats_commits "$commits"
}

# measure_writers_alone insert|nothing
measure_writers_alone() {
	local commits
	fresh_postgres "shared_preload_libraries = ''"
	sql -c "CREATE DATABASE \"$1\""
	set_up_side "$1" "$1.sql"
	send "$1" -c "$WRITERS" -t 1000
	write_alone "$1"
	record "$1_commits" "$commits"
	[ "$1" != insert ] || write_beside_libnats
	stop_postgres
}

take_product_turn() {
	if [ "$1" = libnats ]; then
		measure_libnats
	elif [[ $1 =~ insert|nothing ]]; then
		! has_row writers || measure_writers_alone "$1"
	elif [[ ! $1 =~ eager|small|defaults || $round = 1 ]]; then
		measure_product "$1"
	fi
}

# --------------------------------------------------------------------- run

is_recorded() { [ -n "${figures[$1]:-}" ]; }

# Records NAME_FIGURE_ratio for each figure that tuned Debezium has too.
record_debezium_ratios() {
	local name figure
	for name in messages eager small defaults nothing insert insert_libnats copy \
		{extension,kit,libnats,unacked,copy_libnats,copy_unacked}{,_bare} "${READ_INTERVALS[@]/#/kit_}"; do
		for figure in rate bytes cpu_us nats_us mb p50_ms p99_ms percent whole_percent commits; do
			if is_recorded "${name}_$figure" && is_recorded "debezium_$figure"; then
				record_ratios "${name}_${figure}_ratio" "${name}_$figure" "debezium_$figure"
			fi
		done
	done
}

check_equal_sizes() {
	local ratio
	for ratio in {extension,kit}_bare_bytes_ratio; do
		! is_recorded "$ratio" || awk -v r="$(median "$ratio" 3)" 'BEGIN { exit r < 0.95 || r > 1.05 }' ||
			die "the messages are not of equal size: $ratio is $(median "$ratio" 3)"
	done
}

run_debezium() {
	((BACKLOG > 0 && BACKLOG % 1000 == 0)) || die 'BENCH_EVENTS must be a multiple of 1000'
	! is_debezium "${PRODUCTS[*]}" || quietly "$DEBEZIUM/run" --build
	set_up_clients
	each_round in_turns "${PRODUCTS[@]/#/take_product_turn }"
	record_debezium_ratios >/dev/null
	check_equal_sizes
}

# ------------------------------------------------------------------ report

label_of() {
	case $1 in
		debezium) echo 'Debezium, tuned' ;;
		messages) echo 'the same, with messages in the WAL and no table' ;;
		eager) echo 'tuned, polling every 1 ms and not 5 (one round)' ;;
		small) echo 'tuned, with a heap of 256 MB and not 2 GB (one round)' ;;
		defaults) echo 'Debezium, defaults (one round)' ;;
		libnats*) echo 'no relay: libnats alone' ;;
		nothing) echo 'no outbox: only the UPDATE' ;;
		insert) echo "no relay: a plain INSERT into Debezium's table" ;;
		insert_libnats) echo 'the same, while libnats alone publishes at that rate' ;;
		copy) echo 'SQL alone: a COPY into the sidecar, and no messages' ;;
		copy_libnats*) echo 'a COPY into the sidecar, while libnats alone publishes' ;;
		*unacked*) echo 'the same, without acknowledgements' ;;
		kit_[0-9]*) echo "the kit, reading every ${1#kit_} ms" ;;
		*) echo "the ${1%_bare}" ;;
	esac
}

# cell_of FIGURE DECIMALS: a figure of one round has no range.
cell_of() {
	is_recorded "$1" || return 0
	! is_recorded "$1_ratio" || printf '**%s**: ' "$(median "$1_ratio" 2)"
	if [ "$(wc -w <<<"${figures[$1]}")" = 1 ]; then median "$@"; else spread "$@"; fi
}

# products_table "NAME..." FIGURE:DECIMALS:HEADING...: a row for each name that has the first figure.
products_table() {
	local name column figure decimals
	local -a columns=("${@:2}") cells
	table_head '' "${columns[@]##*:}"
	for name in $1; do
		is_recorded "${name}_${2%%:*}" || continue
		cells=()
		for column in "${columns[@]}"; do
			IFS=: read -r figure decimals _ <<<"$column"
			cells+=("$(cell_of "${name}_$figure" "$decimals")")
		done
		table_row "$(label_of "$name")" "${cells[@]}"
	done
}

# drain_table "NAME..."
drain_table() {
	products_table "$1" rate:0:events/s 'cpu_us:1:CPU without nats-server, us an event' \
		'database_us:1:of that, in the database' "nats_us:1:nats-server's CPU, us an event" \
		'bytes:0:stored bytes a message' 'mb:0:memory, MB'
}

# ratio_target TEXT FIGURE at_least|at_most GOAL: if that ratio was measured.
ratio_target() { ! is_recorded "$2_ratio" || target "$1 / Debezium" "$2_ratio" "$3" "$4" 3; }

# edition_targets EDITION GOAL...: the goals are in the order of these lines.
edition_targets() {
	ratio_target "a backlog's rate, $1" "$1_rate" at_least "$2"
	ratio_target "the same with messages of equal size, $1" "$1_bare_rate" at_least "$3"
	ratio_target "CPU time an event in a backlog, $1" "$1_cpu_us" at_most "$4"
	ratio_target "median latency at $RATE/s, $1" "$1_p50_ms" at_most "$5"
	ratio_target "CPU time in the database at $RATE/s, $1" "$1_percent" at_most "$6"
	ratio_target "the writers' commits a second, $1" "$1_commits" at_least "$7"
	ratio_target "memory, $1" "$1_mb" at_most "$8"
}

report_debezium() {
	local interval
	cat <<-TEXT
		## debezium: both editions against Debezium

		Debezium $(sed -n 's,.*<debezium.version>\(.*\)\.Final<.*,\1,p' "$DEBEZIUM/pom.xml") runs its own connector, engine and outbox router, with [our sink](README.md#debezium) for JetStream.
		It is [tuned](debezium/tuned.properties), and warmed with $WARM_UP_EVENTS events. Each product delivered every event once, and each aggregate in order.
		An event has 256 bytes, which our log compresses well. No product deletes old events meanwhile. A bold number is the ratio to tuned Debezium.
	TEXT
	if has_row drain; then
		cat <<-TEXT

			**A backlog of $BACKLOG events, with each product's usual message.** Ours has the headers of a CloudEvent, and tuned Debezium's has only an id.
			The CPU time is that of the whole database, and of the JVM or the sidecar. Memory is the peak of the product's
			private memory, in the database and outside, plus a sidecar's shared memory.
			The COPY puts the source's rows into a table with the log's indexes, without receipts, checks or reports. A sidecar with a log needs at least its CPU time and the extension's.
			The rows with libnats are no limit for CPU time, because our relay handles acknowledgements more cheaply.

		TEXT
		drain_table 'debezium messages small defaults extension kit libnats unacked copy copy_libnats copy_unacked'
	fi
	if has_row equal; then
		printf '\n%s\n\n' "**A backlog with messages of equal size.** Both editions have \`outbox.envelope = 'bare'\`."
		drain_table 'debezium extension_bare kit_bare libnats_bare unacked_bare copy_libnats_bare copy_unacked_bare'
	fi
	if has_row latency; then
		cat <<-TEXT

			**$RATE events a second.** The latency counts from the return of the commit to the stream's time stamp. The CPU times are in % of a core.
			In the database, Debezium has its walsender, the extension has its workers, and the kit has the sidecar's session.

		TEXT
		products_table "debezium messages eager defaults extension kit ${READ_INTERVALS[*]/#/kit_}" 'p50_ms:2:median latency, ms' \
			'p99_ms:1:p99, ms' "percent:2:the product's CPU in the database" \
			'whole_percent:1:the whole database, with the writers' 'outside_percent:1:the JVM or the sidecar'
		! is_recorded libnats_percent ||
			printf '\n%s\n' "To publish at this rate with libnats alone takes $(cell_of libnats_percent 2). The extension does that in the database."
	fi
	if has_row writers; then
		cat <<-TEXT

			**$WRITERS writers at full speed, for $RUN_SECONDS s.** A transaction has an UPDATE and one event.
			The writers share the cores with NATS, and with the JVM or the sidecar, which usually have their own.
			libnats alone sends once a millisecond here, while the extension sends each event at once.

		TEXT
		products_table 'debezium messages defaults extension kit insert insert_libnats nothing' \
			commits:0:commits/s 'behind:0:events not yet published at the end'
	fi
	edition_targets extension 1.6 2 0.2 0.05 1 1.3 0.05
	edition_targets kit 1 1.3 0.7 1 1 1 0.25
	for interval in "${READ_INTERVALS[@]}"; do
		ratio_target "median latency at $RATE/s, kit reading every $interval ms" "kit_${interval}_p50_ms" at_most 1
	done
}
