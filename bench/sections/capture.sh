# shellcheck shell=bash disable=SC2154,SC2034
# A captured row's instructions against the last release, and one INSERT whose trigger updates each of its rows.

# shellcheck source=bench/sections/before.sh
. "$WORK/src/bench/sections/before.sh"

# count_instructions NAME PG_CONFIG
count_instructions() {
	record "$1" "$(PG_CONFIG=$2 "$WORK/src/bench/capture" --instructions | sed -n 's/.*, captured \([0-9]*\);.*/\1/p')"
}

# nested release|tree ROWS: the application's trigger fires before that of the capture.
nested() {
	local PG_BIN=$PG_BIN line
	[ "$1" = tree ] || PG_BIN=$WORK/before$PG_BIN
	fresh_postgres 'outbox.workers = 0' 'autovacuum = off'
	line=$(
		sql <<-SQL
			CREATE EXTENSION outbox;
			CREATE TABLE orders (id int PRIMARY KEY, number text);
			CREATE FUNCTION number() RETURNS trigger LANGUAGE plpgsql
			AS 'BEGIN UPDATE orders SET number = id WHERE id = NEW.id; RETURN NULL; END';
			CREATE TRIGGER number AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION number();
			CREATE TABLE memory (kb bigint);
			CREATE FUNCTION weigh() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN
			    INSERT INTO memory SELECT sum(total_bytes) / 1024 FROM pg_backend_memory_contexts; RETURN NULL; END';
			CREATE TRIGGER weigh AFTER INSERT ON orders EXECUTE FUNCTION weigh();
			SELECT FROM outbox.capture('orders');
			INSERT INTO orders SELECT generate_series(1, $2);
			SELECT split_part(pg_read_file('/proc/self/schedstat'), ' ', 1)::bigint / 1000 / $2, kb FROM memory;
		SQL
	)
	record "$1_$2_us" "${line%|*}"
	record "$1_$2_kb" "${line#*|}"
}

run_capture() {
	local rounds=1
	rows=$(pick 2000 100000 100000)
	many=$((10 * rows))
	prepare_packages 'valgrind valgrind'
	install_release
	count_instructions release "$WORK/before$PG_BIN/pg_config"
	count_instructions tree "$PG_CONFIG"
	each_round in_turns "nested release $rows" "nested tree $rows" "nested release $many" "nested tree $many"
	record_ratios instructions tree release
	record_ratios time "tree_${many}_us" "tree_${rows}_us"
	record_ratios memory "tree_${many}_kb" "release_${many}_kb"
}

report_capture() {
	local count
	cat <<-TEXT
		## capture: captured rows, against release $release

		Instructions are counted by \`bench/capture --instructions\`. For nested writes, a trigger updates each row of one INSERT, in one round.
		The capture then adds a third event for each row. Memory is that of the session's contexts when all triggers have fired.
		It includes PostgreSQL's queue of triggers, and what any enqueue keeps for each aggregate.

	TEXT
	table_head '' "$release" 'this tree'
	table_row 'instructions for an inserted row' "$(median release)" "$(median tree)"
	for count in "$rows" "$many"; do
		table_row "$count nested rows: CPU for a row, us" "$(median "release_${count}_us")" "$(median "tree_${count}_us")"
		table_row "$count nested rows: memory, kB" "$(median "release_${count}_kb")" "$(median "tree_${count}_kb")"
	done
	target "instructions for a row / those of $release" instructions at_most 1.05 3
	target "CPU for a nested row at $many rows / at $rows" time at_most 1.2
	target "memory at $many nested rows / that of $release" memory at_most 1.05
}
