# shellcheck shell=bash disable=SC2154,SC2034
# A refresh of outbox-top and the first page of Django's admin, beside a small and a large backlog of a queue.

EDITIONS=(extension kit)
ROLES=(app operator monitor)
FAILING=200
REFRESHES=8

# OLDEST_PYTHON_BIN can name the folder of a Python that has Django and psycopg.
install_django() {
	python=${OLDEST_PYTHON_BIN:-$WORK/conda/django/bin}/python
	[ ! -x "$python" ] || return 0
	command -v micromamba >/dev/null || die "section $section needs micromamba, or OLDEST_PYTHON_BIN"
	conda_create django python=3.11 psycopg=3.3 django=5.2
}

# new_backlog EDITION SIZE MESSAGES: the database EDITION_SIZE, with a queue of that name.
new_backlog() {
	local name=$1_$2
	sql -c "CREATE DATABASE $name"
	if [ "$1" = kit ]; then
		quietly psql -X -v ON_ERROR_STOP=1 -d "$name" -f "$("$PG_CONFIG" --sharedir)/extension/outbox-source.sql"
	else
		sql -d "$name" -c 'CREATE EXTENSION outbox'
	fi
	sql -d "$name" -o /dev/null <<-SQL
		GRANT CREATE ON SCHEMA public TO app;
		SELECT outbox.grant_consumer('app'), outbox.grant_operator('operator'), outbox.grant_monitor('monitor');
		SELECT outbox.subscribe_queue('OUTBOX', '$name', role => 'app', max_waiting => 2 * $3);
		SELECT outbox.room_in_queue(q.name, false), outbox.fill_queue(q.id, ARRAY(
			SELECT (gen_random_uuid(), 'placed', 'order', (first + i)::text, NULL, '$JSON_PAYLOAD',
			        convert_to('$JSON_PAYLOAD', 'UTF8'), '{}', '', 'OUTBOX', 0, now(), 1)::outbox.message
			FROM generate_series(0, 999) i), now())
		FROM outbox.queue q, generate_series(1, $3, 1000) first;
		SET outbox.queue_testing = on;
		SELECT outbox.give_back('$name', event_id, attempt, 'the card was declined', '1 day')
		FROM outbox.receive('$name', $FAILING);
		VACUUM ANALYZE;
	SQL
	[ "$(sql -d "$name" -c 'SELECT count(*) FROM outbox.queued_message')" = "$3" ] || die "queue $name is not filled"
}

# refresh DATABASE ROLE VIEW: a refresh is one request, whose duration the server logs for these roles.
# The first requests set up the session, and fill its caches.
refresh() {
	local logged output
	logged=$(wc -l <"$PG_DATA/server.log")
	output=$("$PG_BIN/outbox-top" -U "$2" -v "$3" -i 0.1 -n "$REFRESHES" "$1")
	[[ $output == *"Messages failing $FAILING "* ]] || die "outbox-top has not counted the failing messages in $1"
	record "$1_$2_$3" "$(tail -n "+$((logged + 1))" "$PG_DATA/server.log" |
		sed -n 's/.*duration: \([0-9.]*\) ms.*/\1/p' | tail -n $((REFRESHES - 1)) | spread_of 2 | cut -d' ' -f1)"
}

admin_page() {
	local library=$WORK/src/clients/python took
	took=$(PGDATABASE=$1 OTHER_DATABASE=$1 DJANGO_SETTINGS_MODULE=settings \
		PYTHONPATH=$library/src:$library/tests/admin/project "$python" "$WORK/src/bench/screen/admin_page.py" "$FAILING")
	record "$1_app_admin" "$took"
}

# each_case COMMAND: calls it with an edition, a role, and a view or "admin".
each_case() {
	local edition role
	for edition in "${EDITIONS[@]}"; do
		for role in "${ROLES[@]}"; do
			"$1" "$edition" "$role" failing
			"$1" "$edition" "$role" subscriptions
		done
		"$1" "$edition" app admin
	done
}

measure_case() {
	if [ "$3" = admin ]; then
		in_turns "admin_page $1_small" "admin_page $1_large"
	else
		in_turns "refresh $1_small $2 $3" "refresh $1_large $2 $3"
	fi
}

compare_case() { record_ratios "$1_ratio_$2_$3" "$1_large_$2_$3" "$1_small_$2_$3"; }

report_case() {
	table_row "$1" "$2" "$3" "$(spread "$1_small_$2_$3" 1)" "$(spread "$1_large_$2_$3" 1)" "$(spread "$1_ratio_$2_$3" 2)"
	target "$1, $2, $3: $large / $small waiting messages" "$1_ratio_$2_$3" at_most 3
}

run_screen() {
	local edition role
	small=2000
	large=$(pick 50000 200000 200000)
	install_django
	fresh_postgres
	for role in "${ROLES[@]}"; do
		sql -c "CREATE ROLE $role LOGIN" -c "ALTER ROLE $role SET log_duration = on"
	done
	for edition in "${EDITIONS[@]}"; do
		new_backlog "$edition" small "$small"
		new_backlog "$edition" large "$large"
	done
	sql -c CHECKPOINT
	each_round each_case measure_case
	each_case compare_case
}

report_screen() {
	cat <<-TEXT
		## screen: outbox-top and Django's admin beside a backlog

		A queue has $small or $large waiting messages, of which $FAILING have failed. The role \`app\` is the queue's.
		For a view of \`outbox-top\`, the time is that of one refresh in the server. For the admin, it is that of the whole first page.

	TEXT
	table_head edition role view "$small, ms" "$large, ms" ratio
	each_case report_case
}
