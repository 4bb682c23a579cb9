# shellcheck shell=bash disable=SC2154,SC2034
# On a Citus coordinator with two workers: the business transaction of the section enqueue, on distributed tables.
# It makes its event with outbox.enqueue(), or inserts it into a Citus local table, or has none. The first two commit
# in two phases and the third in one. All three take turns within one run of pgbench. Nobody publishes meanwhile.

# shellcheck source=bench/sections/enqueue.sh
. "$WORK/src/bench/sections/enqueue.sh"

# A turn must be much longer than a transaction, which takes milliseconds here and longer with more clients.
# A second has whole cycles of six turns.
CLIENTS=(1 4)
TURNS_A_SECOND=18

has_citus() { [ -e "$("$PG_CONFIG" --sharedir)/extension/citus.control" ]; }

stop_citus() {
	local PG_DATA
	for PG_DATA in "$WORK"/citus/*/pg; do
		stop_postgres
	done
	rm -rf "$WORK/citus"
}

# start_citus_node NAME: in a folder of its own, and the server in use from now on.
start_citus_node() {
	local WORK=$WORK/citus/$1
	local PG_DATA=$WORK/pg
	mkdir -p "$WORK"
	fresh_postgres "shared_preload_libraries = 'citus, outbox'" 'outbox.workers = 0' 'autovacuum = off' \
		'max_prepared_transactions = 100' 'citus.enable_statistics_collection = off' \
		"citus.local_hostname = '127.0.0.1'" "citus.node_conninfo = 'sslmode=disable'"
	sql -c 'CREATE EXTENSION citus' -c 'CREATE EXTENSION outbox'
}

start_citus() {
	local name port
	local -a ports=()
	stop_postgres
	trap stop_citus EXIT
	for name in worker1 worker2; do
		start_citus_node "$name"
		ports+=("$PGPORT")
	done
	start_citus_node coordinator
	sql -o /dev/null -c "SELECT citus_set_coordinator_host('127.0.0.1', $PGPORT)"
	for port in "${ports[@]}"; do
		sql -o /dev/null -c "SELECT citus_add_node('127.0.0.1', $port)"
	done
}

make_distributed_business() {
	make_plain_table
	sql -o /dev/null <<-'SQL'
		SET citus.shard_count = 8;
		CREATE TABLE account (id integer PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 50);
		CREATE TABLE entry (account integer NOT NULL, amount integer NOT NULL);
		SELECT create_distributed_table('account', 'id');
		SELECT create_distributed_table('entry', 'account', colocate_with => 'account');
		INSERT INTO account SELECT i, 0 FROM generate_series(1, 100000) i;
		VACUUM ANALYZE account;
		SELECT citus_add_local_table_to_metadata('plain_outbox');
		SELECT outbox.use_citus();
	SQL
}

# Six turns go enqueue, plain, none, enqueue, none, plain, so that each follows each of the others.
# The clock has a statement of its own, because Citus refuses it in the RETURNING clause of a distributed UPDATE.
write_citus_script() {
	cat >"$WORK/turns.sql" <<-SQL
		\set a random(1, 100000)
		SELECT (date_part('epoch', now()) * $TURNS_A_SECOND)::bigint % 6 AS turn \gset
		BEGIN;
		UPDATE account SET balance = balance + 5 WHERE id = :a;
		INSERT INTO entry (account, amount) VALUES (:a, 5);
		\if :turn % 3 = 0
		SELECT outbox.enqueue('account', :a::text, 'account.changed', :payload);
		\elif :turn % 4 = 1
		INSERT INTO plain_outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('account', :a::text, 'account.changed', :payload);
		\endif
		COMMIT;
	SQL
}

plain_rows() { sql -c 'SELECT count(*) FROM plain_outbox'; }

# citus_turns CLIENTS: each of the three has a third of the time.
citus_turns() {
	local ours plain
	ours=$(enqueued)
	plain=$(plain_rows)
	run_pgbench "$WORK/turns.sql" "$1" -T "$run_seconds"
	ours=$(($(enqueued) - ours))
	plain=$(($(plain_rows) - plain))
	record "outbox_$1" "$(divide $((3 * ours)) "$run_seconds")"
	record "plain_$1" "$(divide $((3 * plain)) "$run_seconds")"
	record "none_$1" "$(divide $((3 * (transactions - ours - plain))) "$run_seconds")"
}

citus_round() {
	local clients
	for clients in "${CLIENTS[@]}"; do
		citus_turns "$clients"
	done
}

run_citus() {
	local clients
	if ! has_citus; then
		say '  skipped: Citus is not installed in this PostgreSQL'
		return 0
	fi
	run_seconds=$(pick 1 7 20)
	start_citus
	make_distributed_business
	write_citus_script
	run_pgbench "$WORK/turns.sql" 4 -T 2
	each_round citus_round
	for clients in "${CLIENTS[@]}"; do
		record_ratios "ratio_plain_$clients" "outbox_$clients" "plain_$clients"
		record_ratios "ratio_none_$clients" "outbox_$clients" "none_$clients"
	done
}

report_citus() {
	local clients
	if ! has_citus; then
		kept_targets citus >"$WORK/report/citus.targets"
		return 0
	fi
	cat <<-TEXT
		## citus: a distributed transaction with an event

		Citus $(sql -c "SELECT split_part(citus_version(), ' ', 2)") with a coordinator and two workers on one machine, after \`outbox.use_citus()\`. Each transaction follows
		a query of the clock, and has an UPDATE and an INSERT on one worker, and the event of 256 bytes.
		Prepared statements, $run_seconds s per client count and round in turns of $((1000 / TURNS_A_SECOND)) ms, nobody publishing.
		Plain: INSERT into a Citus local table. Both commit in two phases. A transaction without an event commits in one.

	TEXT
	table_head clients 'outbox.enqueue, tx/s' 'plain INSERT, tx/s' 'no event, tx/s' 'outbox / plain' 'outbox / no event'
	for clients in "${CLIENTS[@]}"; do
		table_row "$clients" "$(spread "outbox_$clients")" "$(spread "plain_$clients")" "$(spread "none_$clients")" \
			"$(spread "ratio_plain_$clients" 2)" "$(spread "ratio_none_$clients" 2)"
		target "outbox.enqueue / INSERT into a Citus local table, $clients at once" "ratio_plain_$clients" at_least 0.9
	done
}
