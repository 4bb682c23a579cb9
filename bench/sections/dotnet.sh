# shellcheck shell=bash disable=SC2154,SC2034
# .NET: the package's saves beside a plain outbox table, queries with and without it, and
# the direct consumer beside a subscription. Each program runs through all rounds, after a warm-up that is not recorded.

# shellcheck source=scripts/dotnet.sh
. "$WORK/src/scripts/dotnet.sh"

connection() { say "Host=127.0.0.1;Port=$PG_PORT;Username=postgres"; }

flush_relay() { [ "$(sql -d "$1" -c "SELECT outbox.flush('60 s')")" = t ] || die 'the stream does not fill'; }

# ------------------------------------------------------------------- saves

prepare_saves() {
	local side
	new_database extension
	sql -c 'CREATE DATABASE plain' -c 'CREATE DATABASE kit' -c 'CREATE DATABASE queries'
	PGDATABASE=plain make_plain_table
	quietly psql -X -v ON_ERROR_STOP=1 -d kit -f "$("$PG_CONFIG" --sharedir)/extension/outbox-source.sql"
	for side in plain extension kit queries; do
		sql -d "$side" -c 'CREATE TABLE orders (id uuid PRIMARY KEY, total numeric NOT NULL)'
	done
	sql -d queries -c 'INSERT INTO orders SELECT gen_random_uuid(), i FROM generate_series(1, 1000) i'
}

# start_client NAME ASSEMBLY
start_client() {
	local to from
	mkfifo "$WORK/$1.in" "$WORK/$1.out"
	dotnet "$2" "$(connection)" "$JSON_PAYLOAD" <"$WORK/$1.in" >"$WORK/$1.out" &
	exec {to}>"$WORK/$1.in" {from}<"$WORK/$1.out"
	to_client[$1]=$to
	from_client[$1]=$from
}

# ask NAME DATABASE: has that program work for one turn, and prints its answer.
ask() {
	local answer
	say "$2 $seconds" >&"${to_client[$1]}"
	read -r answer <&"${from_client[$1]}" || die "the client \"$1\" has failed"
	say "$answer"
}

# save_on plain|extension|kit RELAYS
save_on() {
	local rate
	set_workers "$2"
	rate=$(ask main "$1")
	set_workers 1
	flush_relay extension
	((round < 1)) || record "$1_$2" "$rate"
}

query() {
	local costs name
	costs=$(ask main queries)
	for name in bytes_without cpu_without bytes_with cpu_with; do
		((round < 1)) || record "$name" "${costs%% *}"
		costs=${costs#* }
	done
}

measure_saves() {
	local -A to_client from_client
	local turns=('save_on extension 1' 'save_on plain 0' 'save_on extension 0' 'save_on kit 0' query)
	prepare_saves
	start_client main "$(assembly Saves)"
	warm_up in_turns "${turns[@]}"
	each_round in_turns "${turns[@]}"
	say end >&"${to_client[main]}"
	record_ratios ratio_extension extension_1 plain_0
	record_ratios ratio_alone extension_0 plain_0
	record_ratios ratio_kit kit_0 plain_0
	record_ratios ratio_bytes bytes_with bytes_without
	record_ratios ratio_cpu cpu_with cpu_without
}

# ------------------------------------------------------------------ drains

prepare_drains() {
	fresh_stream
	new_database billing
	ConnectionStrings__Billing="$(connection);Database=billing"
	export ConnectionStrings__Billing ConnectionStrings__Nats=$NATS_URL
	quietly dotnet "$(assembly Billing)" migrate
	sql <<-'SQL'
		CREATE FUNCTION write_invoice(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
		BEGIN
			INSERT INTO invoices (registration_id, amount)
			VALUES ((m.payload ->> 'registrationId')::uuid, (m.payload ->> 'amount')::numeric);
		END $$;
	SQL
}

# A lock keeps the worker in its first batch until the whole backlog is in the stream.
fill_behind_lock() {
	{
		say 'BEGIN; LOCK invoices IN SHARE MODE;'
		wait_for 30 "SELECT bool_or(granted) FROM pg_locks WHERE relation = 'invoices'::regclass AND mode = 'ShareLock'"
		sql -o /dev/null -c "
			SELECT outbox.enqueue('registration', i % 1000, 'paid',
				jsonb_build_object('registrationId', gen_random_uuid(), 'amount', 250))
			FROM generate_series(1, $events) i"
		flush_relay billing
		say 'COMMIT;'
	} | sql
}

# finish_drain NAME: the rate is taken from the commit times of the invoices.
finish_drain() {
	local deadline=$((SECONDS + 300))
	until [ "$(sql -c 'SELECT count(*) FROM invoices')" = "$events" ]; do
		((SECONDS < deadline)) || die "$1: not every event has one invoice"
		sleep 0.5
	done
	((round < 1)) || record "$1" "$(sql -c 'SELECT round(count(*) / extract(epoch FROM max(at) - min(at)))
		FROM invoices, pg_xact_commit_timestamp(xmin) at')"
	sql -c 'TRUNCATE invoices, outbox.inbox'
}

drain_both() {
	fill_behind_lock
	finish_drain worker
	sql -o /dev/null -c "SELECT outbox.subscribe('OUTBOX', 's$round', 'write_invoice')"
	finish_drain subscription
	sql -o /dev/null -c "SELECT outbox.unsubscribe('OUTBOX', 's$round')"
	quietly "$natstool" purge OUTBOX
}

measure_drains() {
	prepare_drains
	dotnet "$(assembly DirectBilling)" >"$WORK/worker.log" 2>&1 &
	warm_up drain_both
	each_round drain_both
	record_ratios ratio_worker worker subscription
}

# --------------------------------------------------------------------- run

warm_up() {
	say "  warming up"
	for ((round = $(pick 0 -2 -2); round < 1; round++)); do
		"$@"
	done
}

run_dotnet() {
	seconds=$(pick 1 2 10)
	events=$(pick 1000 15000 30000)
	need_dotnet
	build_dotnet bench/dotnet examples/dotnet/DirectBilling
	fresh_postgres
	measure_saves
	fresh_postgres 'track_commit_timestamp = on'
	measure_drains
}

report_dotnet() {
	cat <<-TEXT
		## dotnet: EF Core and the billing worker

		Eight writers save a row and an event of 256 bytes, for $seconds s in each round, with
		[the package](../docs/dotnet.md). The plain outbox table is a second entity of the same save.
		All programs have warmed up, and the SDK is $(dotnet --version).

	TEXT
	table_head '' 'saves/s' 'of the plain table'
	table_row 'a plain outbox table, and no relay' "$(spread plain_0)" ''
	table_row 'the extension, and no relay' "$(spread extension_0)" "$(spread ratio_alone 2)"
	table_row 'the extension, while it publishes' "$(spread extension_1)" "$(spread ratio_extension 2)"
	table_row 'the kit, and no sidecar' "$(spread kit_0)" "$(spread ratio_kit 2)"
	printf '\n%s\n\n' 'A query reads 1,000 aggregates that have no events, without tracking. Each row costs the client:'
	table_head '' 'bytes' 'ns of CPU'
	table_row 'without UseOutbox()' "$(spread bytes_without)" "$(spread cpu_without)"
	table_row 'with UseOutbox()' "$(spread bytes_with)" "$(spread cpu_with)"
	printf '\n%s\n\n' "The worker and then a subscription write an invoice for each of $events waiting events."
	table_head '' 'events/s' 'of the subscription'
	table_row subscription "$(spread subscription)" ''
	table_row 'the worker, with one save for each batch of 100' "$(spread worker)" "$(spread ratio_worker 2)"
	target 'saves with the extension / a plain outbox table' ratio_extension at_least 0.75
	target 'bytes of a query with UseOutbox() / without it' ratio_bytes at_most 1.1
	target 'CPU time of a query with UseOutbox() / without it' ratio_cpu at_most 1.1
	target 'rate of the worker / subscription' ratio_worker at_least 0.25
}
