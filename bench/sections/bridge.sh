# shellcheck shell=bash disable=SC2154,SC2034
# A managed database: the kit on a server that preloads nothing, and outbox-sidecar beside it. Each side has a database:
#
#   polling       on the source, read by bench/peers/polling.js
#   alone         on the sidecar's server, with the extension alone
#   small, large  on the source, each with a database on the sidecar's server; small is new for each drain,
#                 and only the section bridge-growth fills large
#   fresh         on the source, new for each use, and read by further runs of outbox-sidecar
#   cost          on the source, with the kit and no sidecar
#   release, tree on the source, for bench/sidecars.sh
#
# bench/peers/stream.js times what arrives, and compares it with what was committed.

# shellcheck source=bench/sidecars.sh
. "$WORK/src/bench/sidecars.sh"
# shellcheck source=bench/takeover.sh
. "$WORK/src/bench/takeover.sh"

AGGREGATES=10000

# on SIDE COMMAND...: in the database where that side's events are enqueued.
on() {
	if [ "$1" = alone ]; then in_sidecar "$@"; else PGDATABASE=$1 "${@:2}"; fi
}

# in_sidecar SIDE COMMAND...: in the database that publishes them. The command's own database serves the large source.
in_sidecar() { PGHOST=$WORK/sidecar PGPORT=5432 PGDATABASE=${1/large/postgres} "${@:2}"; }

source_url() { echo "postgresql://sidecar@127.0.0.1:$source_port/$1"; }

stream() { node "$peers/stream.js" "$@"; }

# ------------------------------------------------------------------- sides

# set_up_side SIDE FILE: the tables that stream.js expects, and the function peer.enqueue of that file of bench/peers.
set_up_side() {
	on "$1" sql <<-SQL
		CREATE SCHEMA bench;
		CREATE SCHEMA peer;
		CREATE TABLE bench.aggregate (id integer PRIMARY KEY, events integer NOT NULL) WITH (fillfactor = 50);
		INSERT INTO bench.aggregate SELECT i, 0 FROM generate_series(0, $AGGREGATES - 1) i;
		CREATE FUNCTION bench.payload(aggregate integer, number integer, key text) RETURNS text LANGUAGE sql IMMUTABLE AS
			\$\$SELECT rpad(format('{"aggregate":"%s","number":%s,"key":"%s","text":"', aggregate, number, key), 254, 'x') || '"}'\$\$;
		\i $peers/$2
	SQL
}

# new_source SIDE [ROOT]: with the kit that is installed under that root.
new_source() {
	sql -c 'SET client_min_messages = warning' -c "DROP DATABASE IF EXISTS $1 WITH (FORCE)" -c "CREATE DATABASE $1 OWNER owner"
	on "$1" quietly psql -X -v ON_ERROR_STOP=1 -U owner -f "${2:-}$("$PG_CONFIG" --sharedir)/extension/outbox-source.sql" \
		-c "SELECT outbox.grant_bridge('sidecar')"
	set_up_side "$1" outbox.sql
}

wait_for_contact() {
	in_sidecar "$1" wait_for 60 'SELECT last_contact_at IS NOT NULL FROM outbox.bridge_status' 2>/dev/null ||
		die "the sidecar does not reach $1: $(tail -n 5 "$WORK/sidecar.log")"
}

# new_small KEEP
new_small() {
	keep[small]=$1
	in_sidecar postgres sql -c 'SET client_min_messages = warning' -c 'DROP DATABASE IF EXISTS small WITH (FORCE)' -c 'CREATE DATABASE small'
	new_source small
	in_sidecar small sql -o /dev/null -c 'CREATE EXTENSION outbox' -c "SELECT outbox.bridge('$(source_url small)')"
	wait_for_contact small
}

start_sidecar() {
	rm -rf "$WORK/sidecar"
	printf '%s\n' "outbox.max_in_flight = $WINDOW" 'outbox.stream_create = off' 'shared_buffers = 512MB' 'max_wal_size = 16GB' \
		'checkpoint_timeout = 1h' 'jit = off' 'max_worker_processes = 16' >"$WORK/sidecar.conf"
	outbox-sidecar --source "$(source_url large)" --nats "$NATS_URL" --data "$WORK/sidecar" --config "$WORK/sidecar.conf" \
		</dev/null >"$WORK/sidecar.log" 2>&1 &
	pids[sidecar]=$!
	wait_for_contact large
}

# hold SIDE, release SIDE: between them nothing is fetched or published.
hold() {
	case $1 in
		polling) [ -z "$relay" ] || { kill "$relay" && wait "$relay"; } || true; relay= ;;
		alone) on alone hold_relay ;;
		*)
			sql -c "ALTER DATABASE $1 CONNECTION LIMIT 0"
			wait_for 30 "SELECT count(pg_terminate_backend(pid)) = 0 FROM pg_stat_activity WHERE usename = 'sidecar' AND datname = '$1'" ||
				die "the sidecar does not let go of $1"
			;;
	esac
}

release() {
	case $1 in
		polling) PGDATABASE=polling node "$peers/polling.js" library 1 <<<go >/dev/null & relay=$! ;;
		alone) on alone release_relay ;;
		*)
			sql -c "ALTER DATABASE $1 CONNECTION LIMIT -1"
			# The call ends the pause between attempts to connect.
			in_sidecar "$1" sql -o /dev/null -c "SELECT outbox.bridge('$(source_url "$1")', '${keep[$1]}')"
			wait_for 60 "SELECT count(*) > 0 FROM pg_stat_activity WHERE usename = 'sidecar' AND datname = '$1'" ||
				die "the sidecar does not come back to $1"
			;;
	esac
}

# What follows is all that stream.js sees of this side.
start_counting() {
	on "$1" sql -c 'UPDATE bench.aggregate SET events = 0 WHERE events > 0' -c 'VACUUM ANALYZE bench.aggregate'
	fresh_stream
}

# check_arrivals SIDE EVENTS [OPTION...]: leaves the result of stream.js in $line.
check_arrivals() {
	[ "$(stream wait "$2" 20)" -gt 0 ] || die "$1 has published nothing"
	line=$(on "$1" stream check "${@:3}")
	[[ $line == "stored=$2 lost=0 duplicates=0 disorder=0 "* ]] || die "$1 has not published its $2 events: $line"
}

# ------------------------------------------------------------------ drains

# A thousand events in a transaction, and the statistics that autovacuum would have made meanwhile.
enqueue_numbered() {
	on "$1" sql <<-SQL
		DO \$\$
		DECLARE
			enqueued bigint;
		BEGIN
			FOR n IN 0 .. $2 - 1 BY 1000 LOOP
				WITH changed AS (
					UPDATE bench.aggregate SET events = events + 1
					WHERE id BETWEEN n % $AGGREGATES AND n % $AGGREGATES + 999 RETURNING id, events)
				SELECT count(peer.enqueue(id::text, bench.payload(id, events, ''))) FROM changed INTO enqueued;
				COMMIT;
			END LOOP;
		END \$\$;
		ANALYZE;
	SQL
}

# watch_worker SIDE: the peak of its memory, until the watcher is killed.
watch_worker() {
	local worker="FROM pg_stat_activity WHERE backend_type = 'outbox bridge' AND datname = current_database()"
	in_sidecar "$1" wait_for 30 "SELECT count(*) = 1 $worker" || die "no worker reads $1"
	rm -f "$WORK/memory"
	watch_memory "$(in_sidecar "$1" sql -c "SELECT pid $worker")" "$WORK/memory" &
	watcher=$!
}

# wait_on_source SIDE KEEP: until it knows that all is published, and with a KEEP of 0 has trimmed it. Prints the time in us.
wait_on_source() {
	local left='(SELECT events > 0 FROM outbox.source_waiting(1))'
	[ "$2" != 0 ] || left='(SELECT max(n) FROM outbox.source_event) IS NOT NULL'
	on "$1" sql -c "SET statement_timeout = '10min'" \
		-c "DO 'BEGIN WHILE $left LOOP PERFORM pg_sleep(0.02); COMMIT; END LOOP; END'" \
		-c 'SELECT (extract(epoch FROM clock_timestamp()) * 1e6)::bigint'
}

# drain_side FIGURE SIDE EVENTS
drain_side() {
	local watcher='' end
	hold "$2"
	start_counting "$2"
	enqueue_numbered "$2" "$3"
	release "$2"
	if [[ $2 == polling || $2 == alone ]]; then
		check_arrivals "$2" "$3"
		record "$1" "$(value_of per_s "$line")"
	else
		watch_worker "$2"
		end=$(wait_on_source "$2" "${keep[$2]}")
		check_arrivals "$2" "$3"
		record "$1" $(($3 * 1000000 / (end - $(value_of first_us "$line"))))
	fi
	hold "$2"
	if [ -n "$watcher" ]; then
		kill "$watcher" 2>/dev/null || true
		record "$1_mb" "$(divide "$(cat "$WORK/memory")" 1024 1)"
	fi
}

drain_polling() {
	on polling sql -c 'TRUNCATE peer.outbox'
	drain_side polling polling "$events"
}

# drain_small FIGURE KEEP EVENTS
drain_small() {
	new_small "$2"
	drain_side "$1" small "$3"
}

# ------------------------------------------------------------------ latency

# send SIDE OPTION...: pgbench enqueues one event in a transaction, and logs when each commit returned.
send() {
	rm -f "$WORK"/sent.*
	on "$1" quietly pgbench -n -M prepared -D n=0 -f "$WORK/event.sql" -l --log-prefix="$WORK/sent" "${@:2}"
	sent=$(compgen -G "$WORK/sent.*")
}

# The first second lets the relay connect, and is not counted.
at_rate() {
	start_counting "$1"
	release "$1"
	send "$1" -c 4 -R 500 -T "$(pick 2 3 6)"
	check_arrivals "$1" "$(wc -l <"$sent")" --log "$sent" --warm-up 1
	record "$1_p50_ms" "$(divide "$(value_of p50_us "$line")" 1000 3)"
	hold "$1"
}

# ------------------------------------------------------------------ deploys

# deploy NAME SIDE KEEP [ROOT]: one more outbox-sidecar, with an empty directory and default settings.
deploy() {
	rm -rf "${WORK:?}/$1"
	"${4:-}$PG_BIN/outbox-sidecar" --source "$(source_url "$2")" --nats "$NATS_URL" --data "$WORK/$1" --keep "$3" \
		</dev/null >"$WORK/$1.log" 2>&1 &
	pids[$1]=$!
}

wait_until_ready() {
	local end=$((SECONDS + 60))
	until outbox-sidecar --data "$WORK/$1" --check &>/dev/null; do
		[ "$SECONDS" -lt "$end" ] || die "a sidecar does not get ready: $(tail -n 5 "$WORK/$1.log")"
		sleep 0.2
	done
}

# retire NAME...
retire() {
	local name
	for name; do
		kill "${pids[$name]}"
		wait "${pids[$name]}"
		unset "pids[$name]"
	done
}

# The stream's window for duplicates is too short to hide a repeat of the next sidecar.
rolling_deploy() {
	local writer
	new_source fresh
	quietly "$natstool" delete OUTBOX
	quietly "$natstool" create OUTBOX 'outbox.>' --dup-window 100
	deploy one fresh 3d
	wait_until_ready one
	on fresh exec pgbench -n -M prepared -D n=0 -f "$WORK/event.sql" -c 4 -R 500 -T 600 &>/dev/null &
	writer=$!
	deploy two fresh 3d
	wait_until_ready two
	retire one
	sleep 3
	kill "$writer"
	wait "$writer" || true
	wait_on_source fresh 3d >/dev/null
	line=$(on fresh stream check)
	[[ $line == *' lost=0 '*' disorder=0 '* ]] || die "a rolling deploy has lost or reordered events: $line"
	record gap_s "$(divide "$(value_of gap_us "$line")" 1000000 3)"
	record twice "$(value_of duplicates "$line")"
	retire two
}

# first_event SIDE: from the start of the command to the message.
first_event() {
	local start
	[ "$1" = large ] || new_source "$1"
	start_counting "$1"
	send "$1" -t 1
	start=$(date +%s%6N)
	deploy one "$1" 3d
	check_arrivals "$1" 1
	record "$1_start_s" "$(divide $(($(value_of first_us "$line") - start)) 1000000 3)"
	retire one
}

# -------------------------------------------------------- the writer's cost

# set_up_business SIDE...
set_up_business() {
	local call="SELECT outbox.enqueue('order', (:customer)::text, 'placed', :payload)"
	local insert="INSERT INTO plain_outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('order', (:customer)::text, 'placed', :payload)"
	local side
	for side; do
		on "$side" make_plain_table
		on "$side" sql -c 'CREATE TABLE bench.orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, customer integer, total numeric)'
	done
	business "$call" >"$WORK/enqueue.sql"
	business "$insert" >"$WORK/insert.sql"
}

business() {
	cat <<-SQL
		\set customer random(0, $AGGREGATES - 1)
		BEGIN;
		INSERT INTO bench.orders (customer, total) VALUES (:customer, 263.00);
		UPDATE bench.aggregate SET events = events + 1 WHERE id = :customer;
		$1;
		COMMIT;
	SQL
}

# cost FIGURE SIDE SCRIPT: the CPU time of one backend. It reports that itself, from inside the session, once it is warm.
cost() {
	local used
	used=$(on "$2" pgbench -n -M prepared -t "$business_count" -D n=0 -D "payload=$JSON_PAYLOAD" -f - 2>&1 <<-SQL
		\set n :n + 1
		$(cat "$WORK/$3.sql")
		\if :n = 100 or :n = $business_count
		SELECT split_part(pg_read_file('/proc/self/schedstat'), ' ', 1)::bigint AS ns \gset
		\shell echo cpu_ns :ns
		\endif
	SQL
	) || die "pgbench: $used"
	record "$1" "$(awk -v n=$((business_count - 100)) '$1 == "cpu_ns" { ns = $2 - ns } END { printf "%.1f", ns / n / 1000 }' <<<"$used")"
}

# ---------------------------------------------------------------------- run

# Call it once the source's server runs.
set_up_bridge() {
	peers=$WORK/src/bench/peers relay=
	events=$(pick 2000 20000 50000)
	declare -gA pids=() keep=([large]=3d)
	trap 'retire "${!pids[@]}"; stop_brokers' EXIT
	source_port=$PGPORT
	sql -c 'CREATE ROLE owner LOGIN' -c 'CREATE ROLE sidecar LOGIN'
}

# Prepares what "stream" and "send" need.
set_up_clients() {
	quietly npm --prefix "$WORK/src/bench/peers" ci --ignore-scripts --no-audit --no-fund --loglevel=error
	cat >"$WORK/event.sql" <<-SQL
		\set id random(0, $AGGREGATES - 1)
		\set n :n + 1
		WITH changed AS (UPDATE bench.aggregate SET events = events + 1 WHERE id = :id RETURNING id, events)
		SELECT peer.enqueue(id::text, bench.payload(id, events, :client_id || '.' || :n)) FROM changed;
	SQL
}

# set_up_sides EVENTS: the large source keeps so many published events.
set_up_sides() {
	set_up_clients
	sql -c 'CREATE DATABASE polling'
	set_up_side polling polling.sql
	new_source cost
	new_source large
	start_sidecar
	enqueue_numbered large "$1"
	wait_on_source large 3d >/dev/null
	hold large
	in_sidecar postgres sql -c 'CREATE DATABASE alone'
	on alone sql -c 'CREATE EXTENSION outbox'
	set_up_side alone outbox.sql
	set_up_business cost alone
}

# It must reach its source when it stops, so that the next sidecar need not wait for its lease.
stop_sidecar() {
	release large
	in_sidecar large wait_for 60 "SELECT state = 'active' FROM outbox.bridge_status" || die 'the sidecar has no lease'
	retire sidecar
}

bridge_round() {
	in_turns "drain_side alone alone $events" drain_polling "drain_small bridge 0 $events" "drain_small untrimmed 3d $events"
	keep[small]=3d
	in_turns 'at_rate alone' 'at_rate polling' 'at_rate small'
}

run_bridge() {
	business_count=$(pick 300 2000 10000)
	fresh_postgres "shared_preload_libraries = ''"
	set_up_bridge
	set_up_sides 0
	each_round bridge_round
	each_round in_turns 'cost plain_us cost insert' 'cost kit_us cost enqueue' 'cost extension_us alone enqueue'
	stop_sidecar
	each_round in_turns 'first_event fresh' rolling_deploy
	compare_sidecars
	compare_replays
	record longest_gap_s "$(highest gap_s)"
	record most_twice "$(highest twice)"
	record_ratios ratio_kit kit_us plain_us
	record_ratios ratio_polling bridge polling
	record_ratios ratio_p50 small_p50_ms polling_p50_ms
}

report_bridge() {
	cat <<-TEXT
		## bridge: a managed database and its sidecar

		The source database has [the kit](../docs/managed.md) instead of the extension. Its sidecar runs on the same machine, and connects over TCP.
		A transaction has an INSERT, an UPDATE and one event of 256 bytes. A drain has $events events, and is timed from its first message.
		Through the bridge, it lasts until the source has deleted the published events.

	TEXT
	table_head '' "the writer's CPU time, us a transaction" 'drain, events/s' 'commit to stream at 500/s, median, ms'
	table_row 'the extension, without a bridge' "$(spread extension_us)" "$(spread alone)" "$(spread alone_p50_ms 2)"
	table_row 'a plain table and a polling relay' "$(spread plain_us)" "$(spread polling)" "$(spread polling_p50_ms 2)"
	table_row 'the kit and the bridge' "$(spread kit_us)" "$(spread bridge)" "$(spread small_p50_ms 2)"
	table_row 'bridge / polling' "$(spread ratio_kit 2)" "$(spread ratio_polling 2)" "$(spread ratio_p50 2)"
	cat <<-TEXT

		- If the source keeps published events, the drain reaches $(spread untrimmed) events/s, timed until the source has recorded the last one.
		- During a drain, the bridge's worker uses $(spread bridge_mb 1) MB of private memory.
		- A new sidecar publishes its first event $(spread fresh_start_s 2) s after its start.
		- A rolling deploy at 500 events a second interrupts publishing for $(spread gap_s 2) s, and stores $(spread twice) events twice.
	TEXT
	target 'a rolling deploy at 500/s, longest gap, s' longest_gap_s at_most 2
	target 'a rolling deploy at 500/s, events that are stored twice' most_twice at_most 0 0
	target 'CPU of a business transaction, kit / plain INSERT' ratio_kit at_most 1.5
	target 'drain, bridge / polling' ratio_polling at_least 1
	report_sidecars
	report_replays
}
