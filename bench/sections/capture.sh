# shellcheck shell=bash disable=SC2154,SC2034
# What a captured row costs its writer, against a table without events and one with a plain trigger.

OPERATIONS=(insert update delete)

make_tables() {
	sql -o /dev/null <<-'SQL'
		SET client_min_messages = warning;
		CREATE EXTENSION outbox;
		CREATE TABLE plain (id bigint PRIMARY KEY, stock integer, note text);
		CREATE TABLE triggered (LIKE plain INCLUDING ALL);
		CREATE TABLE captured (LIKE plain INCLUDING ALL);
		CREATE FUNCTION item_event() RETURNS trigger LANGUAGE plpgsql AS $$
		DECLARE
			changed triggered := CASE WHEN TG_OP = 'DELETE' THEN OLD ELSE NEW END;
		BEGIN
			PERFORM outbox.enqueue('triggered', changed.id::text, lower(TG_OP), to_jsonb(changed));
			RETURN NULL;
		END $$;
		CREATE TRIGGER item_event AFTER INSERT OR UPDATE OR DELETE ON triggered
			FOR EACH ROW EXECUTE FUNCTION item_event();
		SELECT outbox.capture('captured');
		CREATE FUNCTION own_cpu_ns() RETURNS bigint LANGUAGE sql
		RETURN split_part(pg_read_file('/proc/self/schedstat'), ' ', 1)::bigint;
	SQL
}

# cpu_for_row FIGURE STATEMENT: records the session's microseconds for each row, including the commit.
cpu_for_row() {
	local used
	used=$(
		sql <<-SQL
			SELECT own_cpu_ns() AS before \gset
			$2;
			SELECT round((own_cpu_ns() - :before) / 1000.0 / $rows, 2);
		SQL
	)
	record "$1" "$used"
}

# change_rows TABLE EVENTS: in a new cluster, whose log must have so many events afterwards.
change_rows() {
	fresh_postgres 'outbox.workers = 0' 'autovacuum = off'
	make_tables
	cpu_for_row "$1_insert" "INSERT INTO $1 SELECT i, 0, repeat('x', 200) FROM generate_series(1, $rows) i"
	cpu_for_row "$1_update" "UPDATE $1 SET stock = 1"
	cpu_for_row "$1_delete" "DELETE FROM $1"
	[ "$(sql -c 'SELECT count(*) FROM outbox.log')" = "$2" ] || die "table $1 has not made $2 events"
}

run_capture() {
	local operation
	rows=$(pick 5000 30000 200000)
	each_round in_turns 'change_rows plain 0' "change_rows triggered $((3 * rows))" "change_rows captured $((3 * rows))"
	for operation in "${OPERATIONS[@]}"; do
		record_ratios "ratio_$operation" "captured_$operation" "triggered_$operation"
	done
}

report_capture() {
	local operation
	cat <<-TEXT
		## capture: the cost of a captured row

		One statement changes $rows rows of about 250 bytes. The plain trigger is written in PL/pgSQL, and calls \`enqueue()\` with
		the row as JSON. The figures are the writer's CPU time for each row. No relay runs.

	TEXT
	table_head '' 'no events, us' 'plain trigger, us' 'capture, us' 'capture / plain trigger'
	for operation in "${OPERATIONS[@]}"; do
		table_row "${operation^^}" "$(spread "plain_$operation" 1)" "$(spread "triggered_$operation" 1)" \
			"$(spread "captured_$operation" 1)" "$(spread "ratio_$operation" 2)"
	done
}
