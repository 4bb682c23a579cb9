# shellcheck shell=bash disable=SC2154,SC2034
# The kit's capture() and backfill(). The source has PostgreSQL's default settings, and the table belongs to a role
# that is no superuser.

# shellcheck source=bench/sections/bridge.sh
. "$WORK/src/bench/sections/bridge.sh"

ROW_CASES=({ordinary,partitioned}_{insert,update,delete})

as_owner() { PGUSER=owner on fresh sql "$@"; }

insert_items() { echo "INSERT INTO items SELECT i, 0, repeat('x', 200) FROM generate_series(1, $1) i"; }

# new_items none|trigger|capture [partitioned]: an empty table on a new source.
new_items() {
	local table='CREATE TABLE items (id bigint PRIMARY KEY, stock integer, note text)' i
	new_source fresh
	if [ "${2:-}" = partitioned ]; then
		as_owner -c "$table PARTITION BY HASH (id)"
		for i in {0..7}; do
			as_owner -c "CREATE TABLE items_$i PARTITION OF items FOR VALUES WITH (MODULUS 8, REMAINDER $i)"
		done
	else
		as_owner -c "$table"
	fi
	case $1 in
		capture) as_owner -o /dev/null -c "SELECT outbox.capture('items')" ;;
		trigger)
			as_owner <<-'SQL'
				CREATE FUNCTION item_event() RETURNS trigger LANGUAGE plpgsql AS $$
				DECLARE
					changed items := CASE WHEN TG_OP = 'DELETE' THEN OLD ELSE NEW END;
				BEGIN
					PERFORM outbox.enqueue('items', changed.id::text, lower(TG_OP), to_jsonb(changed));
					RETURN NULL;
				END $$;
				CREATE TRIGGER item_event AFTER INSERT OR UPDATE OR DELETE ON items
					FOR EACH ROW EXECUTE FUNCTION item_event();
			SQL
			;;
	esac
}

events_made() { as_owner -c 'SELECT CASE WHEN is_called THEN last_value ELSE 0 END FROM outbox.source_number'; }

# time_rows FIGURE ROWS STATEMENT: records the microseconds for each row, which must make one event.
time_rows() {
	local before start
	before=$(events_made) start=$(date +%s%6N)
	as_owner -c 'SET client_min_messages = warning' -c "$3"
	record "$1" "$(divide $(($(date +%s%6N) - start)) "$2" 1)"
	[ $(($(events_made) - before)) = "$2" ] || die "$1: there is not one event for each row"
}

# row_costs trigger|capture ordinary|partitioned
row_costs() {
	new_items "$1" "$2"
	time_rows "$1_$2_insert_us" "$rows" "$(insert_items "$rows")"
	time_rows "$1_$2_update_us" "$rows" 'UPDATE items SET stock = 1'
	time_rows "$1_$2_delete_us" "$rows" 'DELETE FROM items'
}

# one_statement FIGURE ROWS
one_statement() {
	new_items capture
	time_rows "$1" "$2" "$(insert_items "$2")"
}

# The backfill starts before its sidecar, so it would fill the source if it did not wait.
backfill_items() {
	local watcher backfill
	new_items none
	as_owner -o /dev/null -c "$(insert_items "$backfill_rows")" -c 'VACUUM ANALYZE items' -c "SELECT outbox.capture('items')"
	fresh_stream
	psql -XAtq -d fresh <<<"SELECT events FROM outbox.source_waiting($backfill_rows) \\watch 0.25" >"$WORK/unpublished" &
	watcher=$!
	as_owner -c 'SET client_min_messages = warning' -c "CALL outbox.backfill('items')" &
	backfill=$!
	sleep 5
	deploy one fresh 3d
	wait_until_ready one
	wait "$backfill"
	wait_on_source fresh 3d >/dev/null
	kill "$watcher"
	retire one
	[ "$(stream_messages)" = "$backfill_rows" ] || die 'the stream does not have one message for each row of the backfill'
	record most_unpublished "$(sort -n "$WORK/unpublished" | tail -n 1)"
}

run_bridge_capture() {
	local operation
	stop_postgres
	rm -rf "$PG_DATA"
	start_postgres "shared_preload_libraries = ''"
	set_up_bridge
	rows=$(pick 2000 10000 50000)
	many_rows=$(pick 20000 1000000 1000000)
	backfill_rows=$(pick 20000 200000 1000000)
	each_round in_turns 'row_costs '{trigger,capture}' '{ordinary,partitioned}
	for operation in "${ROW_CASES[@]}"; do
		record_ratios "ratio_$operation" "capture_${operation}_us" "trigger_${operation}_us"
	done
	one_statement tenth_us $((many_rows / 10))
	one_statement whole_us "$many_rows"
	record_ratios ratio_statement whole_us tenth_us
	backfill_items
}

report_bridge_capture() {
	local operation
	cat <<-TEXT
		## bridge-capture: captures in a managed database

		One statement changes $rows rows. The figures are its time for each row, with the kit's capture or with a plain trigger that
		calls \`enqueue()\`. PostgreSQL has its default settings, and the partitioned table has eight partitions.

	TEXT
	table_head '' 'plain trigger, us' 'capture, us' 'capture / plain trigger'
	for operation in "${ROW_CASES[@]}"; do
		table_row "${operation/_/ table, }" "$(spread "trigger_${operation}_us")" "$(spread "capture_${operation}_us")" \
			"$(spread "ratio_$operation" 2)"
		target "${operation/_/ table, }, capture / plain trigger" "ratio_$operation" at_most 3
	done
	cat <<-TEXT

		These were measured once:

		- A captured INSERT of $((many_rows / 10)) rows takes $(median tenth_us) us for each row. One of $many_rows rows takes $(median whole_us) us for each,
		  which is $(median ratio_statement 2) times as long.
		- A backfill of $backfill_rows rows starts five seconds before its sidecar, and waits for it.
		  In four samples a second, the source had at most $(median most_unpublished) unpublished events.
	TEXT
	target "time for a captured row, in a statement of $many_rows / of a tenth" ratio_statement at_most 1.25
	target 'unpublished events during a backfill, highest' most_unpublished at_most 10000 0
}
