# shellcheck shell=bash disable=SC2154,SC2034
# What the application's own statements cost in each edition: the commits of writers, and DDL on a table
# without a capture, beside many tables with one. No relay and no sidecar run.

EDITIONS=(extension kit)
WRITERS=(4 32)
CAPTURES=200

# new_edition EDITION DATABASE
new_edition() {
	PGDATABASE=postgres sql -c "CREATE DATABASE $2"
	export PGDATABASE=$2
	case $1 in
		extension) sql -c 'CREATE EXTENSION outbox' ;;
		kit) quietly psql -X -v ON_ERROR_STOP=1 -f "$("$PG_CONFIG" --sharedir)/extension/outbox-source.sql" ;;
	esac
}

add_captures() {
	local i
	for ((i = 0; i < CAPTURES; i++)); do
		echo "CREATE TABLE captured_$i (id integer PRIMARY KEY, name text); SELECT outbox.capture('captured_$i');"
	done | sql -o /dev/null
}

# write_events EDITION WRITERS
write_events() {
	PGDATABASE=$1 run_pgbench "$WORK/event.sql" "$2" -T "$run_seconds"
	record "$1_$2" "$tps"
}

# change_table DATABASE: records the milliseconds of one of the script's three statements.
change_table() {
	PGDATABASE=$1 run_pgbench "$WORK/ddl.sql" 1 -t 100
	record "$1_ddl" "$(divide 333.3 "$tps" 3)"
}

commits_round() {
	local edition writers
	for edition in "${EDITIONS[@]}"; do
		for writers in "${WRITERS[@]}"; do
			write_events "$edition" "$writers"
		done
		in_turns "change_table $edition" "change_table ${edition}_captures"
	done
}

run_commits() {
	local edition
	run_seconds=$(pick 1 2 10)
	fresh_postgres 'outbox.workers = 0' 'autovacuum = off'
	cat >"$WORK/event.sql" <<-'SQL'
		\set a random(1, 100000)
		SELECT outbox.enqueue('account', :a::text, 'changed', :payload);
	SQL
	cat >"$WORK/ddl.sql" <<-'SQL'
		CREATE TABLE other (id integer PRIMARY KEY);
		ALTER TABLE other ADD COLUMN name text;
		DROP TABLE other;
	SQL
	for edition in "${EDITIONS[@]}"; do
		new_edition "$edition" "$edition"
		new_edition "$edition" "${edition}_captures"
		add_captures
	done
	each_round commits_round
	for edition in "${EDITIONS[@]}"; do
		record_differences "${edition}_ddl_more" "${edition}_captures_ddl" "${edition}_ddl"
	done
}

report_commits() {
	local edition writers
	printf "## commits: the application's statements in each edition\n\n"
	table_head '' 'the extension' 'the kit'
	for writers in "${WRITERS[@]}"; do
		table_row "commits of one event a second, $writers writers" "$(spread "extension_$writers")" "$(spread "kit_$writers")"
	done
	table_row 'DDL, ms a statement' "$(spread extension_ddl 2)" "$(spread kit_ddl 2)"
	table_row "... beside $CAPTURES captures" "$(spread extension_captures_ddl 2)" "$(spread kit_captures_ddl 2)"
	for edition in "${EDITIONS[@]}"; do
		target "ms that $CAPTURES captures add to DDL on another table, $edition" "${edition}_ddl_more" at_most 1
	done
}
