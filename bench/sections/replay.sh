# shellcheck shell=bash disable=SC2154,SC2034
# Events are drained by the relay, and then the same ones replayed from the log into a
# fresh stream; and how long a live event takes beside a replay.

# replay_all ARGUMENTS [STREAM]: leaves events per second in $rate, from the start of its worker,
# which counts them as well, to the end.
replay_all() {
	rate=$(
		sql <<-SQL
			DO \$\$
			DECLARE
				job uuid;
				ended text;
			BEGIN
				SELECT batch_id INTO job FROM outbox.replay(target_stream => '${2:-OUTBOX}', $1);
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

		The relay drains events of 256 bytes over 10,000 aggregates. Then one \`outbox.replay()\` sends them from the log into an empty stream.
		The replay's time includes counting its events.

	TEXT
	table_head events 'drain, events/s' 'replay, events/s' 'replay / drain'
	table_row "$events" "$(spread drain)" "$(spread replay)" "$(spread ratio 2)"
	table_row "$((rounds * events)), measured once" "$(median drain_whole)" "$(median replay_whole)" "$(median ratio_whole 2)"
	cat <<-TEXT

		A replay slows down for live events. Here the application commits 100 a second, and each is timed from its commit to the stream's
		acknowledgement. For comparison, a plain NATS client sends at the replay's rate.

	TEXT
	table_head 'live events' 'median, us' '99th percentile, us' 'other messages/s'
	table_row alone "$(spread alone_p50_us)" "$(spread alone_p99_us)" ''
	table_row 'beside a replay' "$(spread beside_p50_us)" "$(spread beside_p99_us)" "$(spread beside_replayed)"
	table_row 'beside a plain client' "$(spread bare_p50_us)" "$(spread bare_p99_us)" "$(spread bare_sent)"
	table_row 'replay / plain client' '' "$(spread p99_ratio 2)" ''
	target 'replay / drain' ratio at_least 0.8
	target "replay / drain, $((rounds * events)) events" ratio_whole at_least 0.8
	target 'live p99 beside a replay / beside a bare client' p99_ratio at_most 1.25
}
