# shellcheck shell=bash disable=SC2154,SC2034
# Events are drained by the relay, and then the same ones replayed from the log into a
# fresh stream; and how long a live event takes beside a replay.

# replay_all ARGUMENTS: leaves events per second in $rate, from the start of its worker,
# which counts them as well, to the end.
replay_all() {
	rate=$(
		sql <<-SQL
			DO \$\$
			DECLARE
				job uuid;
				ended text;
			BEGIN
				SELECT batch_id INTO job FROM outbox.replay(target_stream => 'OUTBOX', $1);
				COMMIT;
				LOOP
					SELECT state INTO ended FROM outbox.replays WHERE batch_id = job;
					EXIT WHEN ended NOT IN ('queued', 'running');
					COMMIT;
					PERFORM pg_sleep(0.05);
				END LOOP;
			END \$\$;
			SELECT CASE WHEN state = 'done' THEN round(done / extract(epoch FROM finished_at - started_at))::text ELSE last_error END
			FROM outbox.replays ORDER BY requested_at DESC LIMIT 1;
		SQL
	)
	[[ $rate =~ ^[0-9]+$ ]] || die "the replay did not end well: $rate"
}

# drain_and_replay EVENTS [SUFFIX of the figures]
drain_and_replay() {
	local first messages
	first=$(sql -c 'SELECT coalesce(max(position), 0) + 1 FROM outbox.events')
	enqueue_backlog "$1" 10000
	fresh_stream
	measure_drain "drain${2:-}" "$1"
	release_relay
	fresh_stream
	replay_all "from_position => $first"
	record "replay${2:-}" "$rate"
	messages=$(stream_messages)
	[ "$messages" = "$1" ] || die "the stream has $messages messages instead of $1"
	hold_relay
}

# live NAME: so long did live events take, 100 in a second, until they were acknowledged.
live() {
	line=$("$bench/paced" --rate 100 --sessions 2 --batch 1 --warm-up 100 --count "$((100 * live_seconds))")
	record "$1_p50_us" "$(value_of acked_p50_us "$line")"
	record "$1_p99_us" "$(value_of acked_p99_us "$line")"
}

# live_beside_publisher RATE: a bare NATS client sends as many messages as the replay did, with the same window.
live_beside_publisher() {
	local publisher
	wait_for 60 "SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'outbox replay'" || die 'the replay does not end'
	fresh_stream
	"$bench/limit" -s "$NATS_URL" --stream OUTBOX --headers full --send-asap --window 16 --rate "$1" --count "$(($1 * (live_seconds + 1)))" >"$WORK/bare.out" &
	publisher=$!
	live bare
	wait "$publisher" || die 'the bare client has failed'
	record bare_sent "$(value_of events_per_s "$(cat "$WORK/bare.out")")"
}

live_and_replay() {
	local before moved running="FROM outbox.replays WHERE state = 'running'"
	release_relay
	fresh_stream
	live alone
	sql -c "SELECT outbox.replay(target_stream => 'OUTBOX', aggregate_type => 'order')" >/dev/null
	wait_for 60 "SELECT bool_or(state = 'running' AND done > 0) FROM outbox.replays" || die 'no replay'
	before=$(sql -c "SELECT done, updated_at $running")
	live beside
	moved=$(sql -c "SELECT round((done - ${before%|*}) / extract(epoch FROM updated_at - '${before#*|}')) $running")
	[ -n "$moved" ] || die 'the replay has ended before the live events'
	sql -c "SELECT outbox.replay_cancel(batch_id) $running" >/dev/null
	record beside_replayed "$moved"
	live_beside_publisher "$moved"
	hold_relay
}

run_replay() {
	events=$(pick 50000 200000 1000000)
	live_seconds=$(pick 5 10 10)
	fresh_postgres
	new_database postgres
	hold_relay
	each_round drain_and_replay "$events"
	record_ratios ratio replay drain
	drain_and_replay "$((rounds * events))" _whole
	record_ratios ratio_whole replay_whole drain_whole
	each_round live_and_replay
	record_ratios p99_ratio beside_p99_us bare_p99_us
}

report_replay() {
	cat <<-TEXT
		## replay: published events, sent again

		$events events of 256 bytes over 10,000 aggregates are drained by the relay and then replayed from the log into an empty stream; the time of
		a replay includes counting its events. Then the same, once, with $((rounds * events)) events: one job, by
		\`outbox.replay(target_stream => 'OUTBOX', from_position => ...)\`. Then 100 live events in a second, alone, beside a replay,
		and beside a bare NATS client that sends as many messages.

	TEXT
	table_head '' events/s
	table_row 'relay, drain' "$(spread drain)"
	table_row 'replay' "$(spread replay)"
	table_row "relay, drain of $((rounds * events))" "$(spread drain_whole)"
	table_row "replay of $((rounds * events)), one job" "$(spread replay_whole)"
	table_row 'replay beside 100 live events in a second' "$(spread beside_replayed)"
	table_row 'bare client beside them' "$(spread bare_sent)"
	cat <<-TEXT

		From the return of the commit to the acknowledgement, live events took $(spread alone_p50_us) us (p99 $(spread alone_p99_us) us) alone,
		$(spread beside_p50_us) us (p99 $(spread beside_p99_us) us) beside the replay, and
		$(spread bare_p50_us) us (p99 $(spread bare_p99_us) us) beside the bare client.
	TEXT
	target 'replay / drain' ratio at_least 0.8
	target "replay / drain, $((rounds * events)) events" ratio_whole at_least 0.8
	target 'live p99 beside a replay / beside a bare client' p99_ratio at_most 1.25
}
