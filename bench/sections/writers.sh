# shellcheck shell=bash disable=SC2154,SC2034
# What a running relay costs the writers with which it shares the CPUs, as does nats-server.

# shellcheck source=bench/sections/enqueue.sh
. "$WORK/src/bench/sections/enqueue.sh"

WRITERS=(4 32)

# write_beside RELAYS SCRIPT WRITERS: the next turn begins when all is published.
write_beside() {
	set_workers "$1"
	run_pgbench "$WORK/$2.sql" "$3" -T "$run_seconds"
	record "$2_$3_beside_$1" "$tps"
	[ "$1" = 0 ] || record backlog "$(sql -c "SELECT $(status 'sum(backlog)')")"
	set_workers 1
	[ "$(sql -c "SELECT outbox.flush('1 min')")" = t ] || die 'the stream does not fill'
}

run_writers() {
	local script writers name
	run_seconds=$(pick 1 2 10)
	begin_business
	cat >"$WORK/event.sql" <<-'SQL'
		\set a random(1, 100000)
		SELECT outbox.enqueue('account', :a::text, 'changed', :payload);
	SQL
	set_workers 1
	# What is written in full after a checkpoint is written here.
	run_pgbench "$WORK/outbox.sql" 4 -T 2
	for script in outbox event; do
		for writers in "${WRITERS[@]}"; do
			name=${script}_$writers
			each_round in_turns "write_beside 0 $script $writers" "write_beside 1 $script $writers"
			record_ratios "ratio_$name" "${name}_beside_1" "${name}_beside_0"
		done
	done
}

# writers_rows SCRIPT TEXT
writers_rows() {
	local writers name
	for writers in "${WRITERS[@]}"; do
		name=$1_$writers
		table_row "$2" "$writers" "$(spread "${name}_beside_0")" "$(spread "${name}_beside_1")" \
			"$(spread "ratio_$name" 2)"
	done
}

report_writers() {
	cat <<-TEXT
		## writers: beside a running relay

		The writers commit as fast as they can for $run_seconds s, with one event of 256 bytes in each transaction.
		They lose the CPU time that the relay and nats-server take.

	TEXT
	table_head transaction writers 'no relay, transactions/s' 'with the relay, transactions/s' ratio
	writers_rows outbox 'an UPDATE, an INSERT and the event'
	writers_rows event 'only the event'
	printf '\n%s\n' "The largest backlog right after a turn with the relay was $(highest backlog) events."
}
