# shellcheck shell=bash disable=SC2154,SC2034
# A queue without handlers stores a backlog from its stream. The server has no standby.
# The rate is taken from the commit times of the stored rows.

store_backlog() {
	local queue=run$((++runs))
	sql -c 'TRUNCATE outbox.inbox' -c 'VACUUM outbox.queued_message' -c CHECKPOINT
	sql -o /dev/null -c "SELECT outbox.subscribe_queue('OUTBOX', '$queue')"
	# One session does the polling, because starting psql again and again would take the CPU from the worker.
	sql -c "SET statement_timeout = '10min'" -c "DO \$\$ BEGIN
		WHILE NOT EXISTS (SELECT FROM outbox.subscription_position WHERE stream_sequence = $events) LOOP
			COMMIT;
			PERFORM pg_sleep(0.1);
		END LOOP; END \$\$"
	[ "$(sql -c 'SELECT count(*) FROM outbox.queued_message')" = "$events" ] || die 'the queue lacks messages'
	record stored "$(sql -c 'SELECT round(count(*) / extract(epoch FROM max(at) - min(at)))
		FROM outbox.queued_message, pg_xact_commit_timestamp(xmin) at')"
	sql -o /dev/null -c 'SET client_min_messages = warning' \
		-c "SELECT outbox.unsubscribe('OUTBOX', '$queue', forget => true)"
}

run_storing() {
	local runs=0
	events=$(pick 20000 100000 200000)
	fresh_postgres 'track_commit_timestamp = on'
	new_database postgres
	fresh_stream
	sql -o /dev/null -c "DO \$\$ BEGIN
		FOR n IN 1 .. $events BY 5000 LOOP
			PERFORM outbox.enqueue('order', (i % 10000)::text, 'placed', '$JSON_PAYLOAD')
			FROM generate_series(n, n + 4999) i;
			COMMIT;
		END LOOP; END \$\$"
	wait_for 600 "SELECT $(status 'sum(published)') = $events" || die 'the stream does not fill'
	sql -c 'VACUUM ANALYZE'
	each_round store_backlog
}

report_storing() {
	cat <<-TEXT
		## storing: from the stream into a queue

		A queue without handlers stores $events JSON events of 256 bytes over 10,000 aggregates,
		at $(spread stored) messages a second.
	TEXT
}
