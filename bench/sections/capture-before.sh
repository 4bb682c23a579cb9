# shellcheck shell=bash disable=SC2154,SC2034
# Against the last release: the instructions of a captured row and of an unrelated query, health() with many captures,
# and one INSERT whose trigger updates each of its rows.

# shellcheck source=bench/sections/before.sh
. "$WORK/src/bench/sections/before.sh"

# count_instructions NAME PG_CONFIG
count_instructions() {
	local counts kind
	counts=$("${AS_POSTGRES[@]}" env -C "$WORK" BUILT_COPY="$WORK/src" PG_CONFIG="$2" "$WORK/src/bench/capture" --instructions)
	for kind in captured projected unrelated; do
		record "$1_$kind" "$(sed -n "s/.*, $kind \([0-9]*\).*/\1/p" <<<"$counts")"
	done
}

# time_health release|tree extension|kit: the milliseconds of a call in a new session.
time_health() {
	local PG_BIN=$PG_BIN
	[ "$1" != release ] || PG_BIN=$WORK/before$PG_BIN
	fresh_postgres 'outbox.workers = 0' 'autovacuum = off'
	if [ "$2" = kit ]; then
		sql -f "$("$PG_BIN/pg_config" --sharedir)/extension/outbox-source.sql"
	else
		sql -c 'CREATE EXTENSION outbox'
	fi
	sql -o /dev/null <<-'SQL'
		SELECT format('CREATE TABLE t%s (id int PRIMARY KEY, total int, note text)', i),
		       format('SELECT outbox.capture(''t%s'', columns => ''{id,total}'')', i)
		FROM generate_series(1, 200) i \gexec
		SELECT format('ALTER TABLE t%s RENAME TO renamed%1$s', i) FROM generate_series(1, 20) i \gexec
		ANALYZE;
	SQL
	record "$1_$2" "$("$PG_BIN/pgbench" -n -C -t 10 -f - <<<'SELECT * FROM outbox.health()' |
		sed -n 's/^latency average = \(.*\) ms/\1/p')"
}

health_round() {
	local edition
	for edition in extension kit; do
		time_health release "$edition"
		time_health tree "$edition"
	done
}

# nested release|tree|idle ROWS: the application's trigger fires before that of the capture, or before an idle one.
nested() {
	local PG_BIN=$PG_BIN line second="SELECT FROM outbox.capture('orders')"
	[ "$1" != idle ] || second='CREATE TRIGGER second AFTER INSERT OR UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION idle()'
	[ "$1" != release ] || PG_BIN=$WORK/before$PG_BIN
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
			CREATE FUNCTION idle() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
			$second;
			INSERT INTO orders SELECT generate_series(1, $2);
			SELECT split_part(pg_read_file('/proc/self/schedstat'), ' ', 1)::bigint / 1000 / $2, kb FROM memory;
		SQL
	)
	record "$1_$2_us" "${line%|*}"
	[ "$1" != idle ] || idle_kb=${line#*|}
	record "$1_$2_kb" "$((${line#*|} - idle_kb))"
}

nested_round() {
	local count kind idle_kb
	for count in "$rows" "$many"; do
		for kind in idle release tree; do
			nested "$kind" "$count"
		done
	done
}

run_capture_before() {
	local kind
	rows=$(pick 2000 100000 100000)
	many=$((10 * rows))
	install_release
	count_instructions release "$WORK/before$PG_BIN/pg_config"
	count_instructions tree "$PG_CONFIG"
	each_round health_round
	rounds=1 each_round nested_round
	for kind in captured projected unrelated extension kit; do
		record_ratios "$kind" "tree_$kind" "release_$kind"
	done
	record_ratios time "tree_${many}_us" "tree_${rows}_us"
	record_ratios memory "tree_${many}_kb" "tree_${rows}_kb"
}

report_capture_before() {
	local count
	cat <<-TEXT
		## capture-before: captured rows, against release $release

		Instructions are counted by \`bench/capture --instructions\`. For nested writes, a trigger updates each row of one INSERT, in one round.
		The capture then adds a third event for each row. Memory is that of the session's contexts when all triggers have fired,
		minus that of a session with an idle trigger in the capture's place. The aggregates' locks are in shared memory of a fixed size.
		Each call of \`health()\` has a new session, and 20 of the 200 captured tables have been renamed.

	TEXT
	table_head '' "$release" 'this tree'
	table_row 'instructions for an inserted row' "$(median release_captured)" "$(median tree_captured)"
	table_row '... with a projection that queries a table' "$(median release_projected)" "$(median tree_projected)"
	table_row 'instructions for an unrelated query' "$(median release_unrelated)" "$(median tree_unrelated)"
	table_row 'health() with 200 captures, ms' "$(spread release_extension)" "$(spread tree_extension)"
	table_row '... on the kit' "$(spread release_kit)" "$(spread tree_kit)"
	for count in "$rows" "$many"; do
		table_row "$count nested rows: CPU for a row, us" "$(median "release_${count}_us")" "$(median "tree_${count}_us")"
		table_row "$count nested rows: memory, kB" "$(median "release_${count}_kb")" "$(median "tree_${count}_kb")"
	done
	target "instructions for a row / those of $release" captured at_most 1.01 3
	target "instructions for a projected row / those of $release" projected at_most 1.01 3
	target "instructions for an unrelated query / those of $release" unrelated at_most 1.01 3
	target "health() with 200 captures / that of $release" extension at_most 1.2
	target "the kit's health() with 200 captures / that of $release" kit at_most 1.2
	target "CPU for a nested row at $many rows / at $rows" time at_most 1.2
	target "memory at $many nested rows / at $rows" memory at_most 1.05
}
