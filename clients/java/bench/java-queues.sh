# shellcheck shell=bash disable=SC2154,SC2034
# A queue with the library of clients/java, against db-scheduler, plain JDBC and Spring Modulith: rates and memory.

# shellcheck source=bench/queues/effects.sh
. "$WORK/src/bench/queues/effects.sh"

JAVA_LIBRARY=$WORK/src/clients/java
JAVA_BENCH=(java -Xmx1g -cp "$JAVA_LIBRARY/bench/target/classes:$JAVA_LIBRARY/bench/target/lib/*")
SCHEDULER_THREADS=(8 20 50)

java_version() { java --version | sed -n '1s/^[^ ]* \([0-9]*\).*/\1/p'; }

has_virtual_threads() { [ "$(java_version)" -ge 21 ]; }

jdbc_url() { echo "jdbc:postgresql://127.0.0.1:$PGPORT/$PGDATABASE?user=$PGUSER"; }

# start_consumer KIND HANDLERS replaces the function of effects.sh. Workers.java has the kinds.
start_consumer() {
	"${JAVA_BENCH[@]}" pgoutbox.bench.Workers "$(jdbc_url)" "$1" "$durable" "$2" >"$WORK/java.out" &
	consumer=$!
}

create_java_tables() {
	sql <<-SQL
		CREATE TABLE sent (n integer);
		CREATE TABLE scheduled_tasks (
			task_name text, task_instance text, task_data bytea, execution_time timestamptz NOT NULL,
			picked boolean NOT NULL, picked_by text, last_success timestamptz, last_failure timestamptz,
			consecutive_failures integer, last_heartbeat timestamptz, version bigint NOT NULL, priority smallint,
			PRIMARY KEY (task_name, task_instance));
		CREATE INDEX ON scheduled_tasks (execution_time);
		CREATE INDEX ON scheduled_tasks (last_heartbeat);
	SQL
}

begin_java_run() {
	sql -c 'SET client_min_messages = warning' -c 'TRUNCATE scheduled_tasks, sent' \
		-c 'DROP TABLE IF EXISTS event_publication'
	begin_run
}

# drain_backlog MESSAGES KIND HANDLERS: the floor has more events, so it can pass that number.
drain_backlog() {
	start_consumer "$2" "$3"
	wait_for_effects "$1"
	stop_consumer
	[ "$(sql -c 'SELECT count(*) = count(DISTINCT n) FROM effects')" = t ] || die "$2 has repeated effects"
}

# record_warm_rate FIGURE MESSAGES: the first half is not counted, because the JVM compiles its code then.
record_warm_rate() { record_rate "$1" $(($2 / 2)) $(($2 / 2)); }

# our_rate KIND TYPE MESSAGES
our_rate() {
	begin_java_run
	fill_from_stream "$2" "$3"
	drain_backlog "$3" "$1" "$CONCURRENCY"
	check_effects "$1"
	record_warm_rate "$1" "$3"
}

floor_rate() {
	begin_java_run
	drain_backlog "$short_backlog" floor "$CONCURRENCY"
	record_warm_rate floor "$short_backlog"
}

# Records the best rate of its numbers of threads.
scheduler_rate() {
	local threads
	figures[scheduler_tried]=
	for threads in "${SCHEDULER_THREADS[@]}"; do
		begin_java_run
		sql -c "INSERT INTO scheduled_tasks (task_name, task_instance, task_data, execution_time, picked, version)
			SELECT 'placed', n, convert_to(payload::text, 'UTF8'), clock_timestamp(), false, 1
			FROM events ORDER BY n LIMIT $short_backlog" -c 'ANALYZE scheduled_tasks'
		drain_backlog "$short_backlog" scheduler "$threads"
		record_warm_rate scheduler_tried "$short_backlog"
	done
	record scheduler "$(highest scheduler_tried)"
}

# spring_rate PROFILE [FIGURE OPTION]: SpringShop.java has the profiles.
spring_rate() {
	local events=$((short_backlog / 2)) options=(--spring.modulith.events.completion-mode=delete
		"--spring.task.execution.pool.core-size=$CONCURRENCY")
	end_run
	forget_events
	begin_java_run
	if [ "$1" = starter ]; then
		durable=shop subscribe OUTBOX ''
		options=("--outbox.queues.shop.concurrency=$CONCURRENCY" "${@:3}")
	fi
	record "${2:-$1}" "$("${JAVA_BENCH[@]}" pgoutbox.bench.SpringShop "--spring.profiles.active=$1" "${options[@]}" \
		"--spring.datasource.url=$(jdbc_url)" --spring.datasource.hikari.maximum-pool-size=20 \
		--spring.main.banner-mode=off "--events=$events" "--payload=${JSON_PAYLOAD/263.00/0}")"
	[ "$(sql -c 'SELECT count(*), count(DISTINCT n) FROM effects')" = "$events|$events" ] ||
		die "$1 has wrong effects"
}

# batch_heap FIGURE MESSAGES
batch_heap() {
	end_run
	forget_events
	send_events order "$2" "$AGGREGATES"
	begin_java_run
	fill_from_stream order "$2"
	drain_backlog "$2" heap "$CONCURRENCY"
	record "$1" "$(divide "$(sort -n "$WORK/java.out" | tail -1)" 1024 1)"
}

run_java_queues() {
	short_backlog=$(pick 4000 80000 160000)
	long_backlog=$(pick 10000 100000 300000)
	memory_backlog=$(pick 5000 20000 100000)
	quietly env -C "$JAVA_LIBRARY" mvn --batch-mode -Ptap,bench -DskipTests --projects bench --also-make package
	fresh_postgres
	new_database postgres
	create_effects
	create_java_tables

	send_both_backlogs
	local plain=("our_rate single short $short_backlog" "our_rate batches order $long_backlog" scheduler_rate floor_rate)
	local spring=('spring_rate starter' 'spring_rate modulith' 'spring_rate bare')
	if has_virtual_threads; then
		plain+=("our_rate virtual short $short_backlog")
		spring+=('spring_rate starter virtual_starter --spring.threads.virtual.enabled=true')
	fi
	each_round in_turns "${plain[@]}"
	each_round in_turns "${spring[@]}"
	batch_heap small_mb "$memory_backlog"
	batch_heap large_mb $((10 * memory_backlog))
}

# ratio_row TEXT ABOVE BELOW DECIMALS [at_least|at_most GOAL]
ratio_row() {
	record_ratios "$2_to_$3" "$2" "$3" >/dev/null
	table_row "$1" "$(spread "$2" "$4")" "$(spread "$3" "$4")" "$(spread "$2_to_$3" 2)"
	[ $# = 4 ] || target "Java: $1" "$2_to_$3" "$5" "$6"
}

version_in_pom() { sed -n "s,.*<$1.version>\(.*\)</.*,\1,p" "$JAVA_LIBRARY/pom.xml" "$JAVA_LIBRARY/bench/pom.xml"; }

report_java_queues() {
	cat <<-TEXT
		## java-queues: handlers in Java, db-scheduler and Spring Modulith

		Events have about 256 bytes of JSON. Each handler has a typed payload, and inserts one row for each event.
		A batch of 100 does that in one statement. Each process has a pool of 20 connections, and ours runs $CONCURRENCY handlers at once.
		The first $((short_backlog / 2)) single messages warm the JVM, and are not counted. Nor is the first half of a run with batches, or the first three quarters with Spring.
		The rates without Spring begin with a filled queue.
		All run on Java $(java_version). Each of our attempts has a new thread, which from Java 21 can be a virtual one.

		db-scheduler $(version_in_pom db-scheduler) uses \`pollUsingLockAndFetch(0.5, 4.0)\`, and removes each task in the transaction of its effect.
		Its rate is the best of these numbers of threads: ${SCHEDULER_THREADS[*]}. It keeps no order.
		The floor has its events in memory, and commits each effect with \`inbox_accept()\`. It has no queue, retries or order.

		With Spring Boot $(version_in_pom boot4), four writers and the listeners each save an entity with JPA. That rate counts from the first publisher's transaction to the last listener's commit.
		Modulith $(version_in_pom modulith2) has its JDBC registry, deletes completed publications, and runs $CONCURRENCY listeners at once.
		**Its events stay in the process, while ours cross NATS.** It keeps no order, and can repeat an effect after a crash.
		Bare JPA has only the two transactions, and stores no event.

		The heap is the most that a full collection leaves in a worker with batches, and is measured once.

	TEXT
	table_head 'first / second' first second ratio
	ratio_row 'single messages / db-scheduler, a second' single scheduler 0 at_least 1.5
	ratio_row 'batches / db-scheduler, a second' batches scheduler 0 at_least 3
	ratio_row 'single messages / the floor of plain JDBC, a second' single floor 0 at_least 0.65
	ratio_row 'the floor of plain JDBC / db-scheduler, a second' floor scheduler 0
	ratio_row "the starter with JPA / Modulith's JDBC registry, a second" starter modulith 0 at_least 2
	ratio_row "bare JPA / Modulith's JDBC registry, a second" bare modulith 0
	if has_virtual_threads; then
		ratio_row 'single messages on virtual threads / db-scheduler, a second' virtual scheduler 0 at_least 1.5
		ratio_row 'single messages on virtual threads / the floor, a second' virtual floor 0 at_least 0.65
		ratio_row "the starter on virtual threads / Modulith's, a second" virtual_starter modulith 0 at_least 2
	fi
	ratio_row "MB of heap at a backlog of $((10 * memory_backlog)) / of $memory_backlog" large_mb small_mb 1 at_most 1.2
}
