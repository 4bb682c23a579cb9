# shellcheck shell=bash disable=SC2154,SC2034
# What an operator asks of the sidecar through the source. Each size has a source of its own, "few" and "many".

# shellcheck source=bench/sections/bridge.sh
. "$WORK/src/bench/sections/bridge.sh"

# watch_workers SIDE TYPE: until the watcher is killed, keeps the peak memory of the sidecar's next worker of this type.
watch_workers() {
	local find="SELECT pid FROM pg_stat_activity WHERE backend_type = 'outbox $2' ORDER BY backend_start DESC LIMIT 1"
	local worker
	echo 0 >"$WORK/memory"
	while :; do
		worker=$(at_sidecar "$1" sql -c "$find")
		[ -z "$worker" ] || watch_memory "$worker" "$WORK/memory" 0.1
		sleep 0.1
	done
}

# replay_from FIGURE SIDE PLACE [ARGUMENTS]: PLACE is "on" for the source, or "at_sidecar". The time runs from the
# call until that place shows the job as done.
replay_from() {
	local watcher seconds
	empty_stream_elsewhere REPLAY 'replay.>'
	watch_workers "$2" replay &
	watcher=$!
	seconds=$(
		"$3" "$2" sql <<-SQL
			SET client_min_messages = warning;
			SELECT clock_timestamp() AS began, batch_id
			FROM outbox.replay(target_stream => 'REPLAY', target_prefix => 'replay'${4:+, $4}) \gset
			SET bench.job = :'batch_id';
			DO \$\$ BEGIN
				WHILE (SELECT state IN ('queued', 'running') FROM outbox.replays
				       WHERE batch_id = current_setting('bench.job')::uuid) LOOP
					COMMIT;
					PERFORM pg_sleep(0.02);
				END LOOP;
			END \$\$;
			SELECT extract(epoch FROM clock_timestamp() - :'began') FROM outbox.replays
			WHERE batch_id = :'batch_id' AND state = 'done' AND done = ${sizes[$2]};
		SQL
	)
	kill "$watcher"
	[ -n "$seconds" ] || die "the replay has not sent its ${sizes[$2]} events"
	record "$1" "$(divide "${sizes[$2]}" "$seconds" 0)"
	record "$1_mb" "$(divide "$(cat "$WORK/memory")" 1024 1)"
}

replay_range() { replay_from range many on 'to_time => now()'; }

# The sidecar has reached its longest nap, and the request comes at any moment of that.
begin_request() {
	local id
	sleep "2.$((RANDOM % 10))$((RANDOM % 10))"
	id=$(on few sql -c 'SET client_min_messages = warning' -c 'SELECT outbox.resume()')
	on few wait_for 30 "SELECT state = 'done' FROM outbox.requests WHERE request_id = '$id'" || die 'no outcome'
	record begin_ms "$(at_sidecar few sql -c "SELECT round(1000 * extract(epoch FROM called_at - timestamptz
		'$(on few sql -c "SELECT requested_at FROM outbox.requests WHERE request_id = '$id'")'), 1)
		FROM outbox.bridge_call WHERE request_id = '$id'")"
}

run_requests() {
	local side
	declare -gA sizes=([few]=$(pick 10000 50000 100000))
	sizes[many]=$((10 * sizes[few]))
	fresh_postgres "shared_preload_libraries = ''"
	set_up_bridge
	for side in few many; do
		start_version "$side" 3d
		enqueue_numbered "$side" "${sizes[$side]}"
		wait_on_source "$side" 3d >/dev/null
	done
	each_round in_turns 'replay_from local_few few at_sidecar' 'replay_from asked_few few on' \
		'replay_from local_many many at_sidecar' 'replay_from asked_many many on' replay_range begin_request
	record_ratios ratio_few asked_few local_few
	record_ratios ratio_many asked_many local_many
	record_ratios ratio_range range local_many
	record_ratios ratio_mb asked_many_mb asked_few_mb
}

report_requests() {
	local side
	cat <<-TEXT
		## requests: operating a managed database through its own URL

		A replay of events of 256 bytes is started on the sidecar, or requested on the source. Its time runs from
		the call until that server shows it as done. A request with a past \`to_time\` reads its events from the source.

	TEXT
	table_head events 'on the sidecar, events/s' 'requested, events/s' ratio "the worker's memory, MB"
	for side in few many; do
		table_row "${sizes[$side]}" "$(spread "local_$side")" "$(spread "asked_$side")" "$(spread "ratio_$side" 2)" \
			"$(spread "asked_${side}_mb" 1)"
	done
	table_row "${sizes[many]}, with a past \`to_time\`" '' "$(spread range)" "$(spread ratio_range 2)" \
		"$(spread range_mb 1)"
	printf '\nAn idle sidecar carries out a request after %s ms.\n' "$(spread begin_ms)"
	target "a requested replay / one on the sidecar, ${sizes[many]} events" ratio_many at_least 0.9
	target 'its memory at ten times the events' ratio_mb at_most 1.2
}
