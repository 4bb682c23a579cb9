# shellcheck shell=bash
# What scripts/demo and examples/dotnet/demo share: the servers of either edition, and the printing of checks.
# The caller sets managed=1 for the kit, and its at_exit calls end_child "$sidecar".

managed=0
sidecar=

# Where the extension is: in the shop's own database, or in the sidecar.
publisher_sql() {
	if [ "$managed" = 1 ]; then sql -h "$WORK/sidecar" -p 5432 -U postgres -d postgres "$@"; else sql "$@"; fi
}

# The workers also suffice for the tutorial's two databases, with a relay and a queue each.
start_own_server() {
	start_postgres "outbox.nats_url = '$NATS_URL'" 'track_commit_timestamp = on' 'max_connections = 50' \
		'max_worker_processes = 20'
	sql -c 'CREATE EXTENSION outbox'
}

# The superuser does only what a provider does. From then on, every session is the owner's.
start_managed_server() {
	start_postgres "shared_preload_libraries = ''" 'track_commit_timestamp = on' 'max_connections = 50'
	sql -c 'CREATE ROLE owner LOGIN' -c 'CREATE ROLE sidecar LOGIN' -c 'CREATE DATABASE shop OWNER owner'
	export PGUSER=owner PGDATABASE=shop
	say "the owner of the database, who is no superuser, runs outbox-source.sql"
	quietly psql -X -v ON_ERROR_STOP=1 -f "$("$PG_CONFIG" --sharedir)/extension/outbox-source.sql"
	sql -o /dev/null -c "SELECT outbox.grant_bridge('sidecar')"
}

start_sidecar() {
	local -a command=(outbox-sidecar --source "postgresql://sidecar@127.0.0.1:$PG_PORT/shop"
		--nats "$NATS_URL" --data "$WORK/sidecar")
	say "${command[*]}"
	setsid "${command[@]}" </dev/null >"$WORK/sidecar.log" 2>&1 &
	sidecar=$!
	for ((i = 0; i < 600; i++)); do
		[ "$(outbox-sidecar --data "$WORK/sidecar" --check 2>/dev/null)" != ok ] || return 0
		kill -0 "$sidecar" 2>/dev/null || break
		sleep 0.1
	done
	cat "$WORK/sidecar.log" >&2
	die 'the sidecar does not become healthy'
}

start_nats_and_postgres() {
	start_nats
	if [ "$managed" = 1 ]; then start_managed_server; else start_own_server; fi
	say "$("$PG_CONFIG" --version) on port $PG_PORT, $(nats-server --version) with JetStream on port $NATS_PORT"
}

start_servers() {
	start_nats_and_postgres
	[ "$managed" = 0 ] || start_sidecar
}

wrong=0

# expect WHAT QUERY: the query counts what must not be.
expect() {
	local count
	count=$(sql -c "$2")
	if [ "$count" = 0 ]; then
		printf '  %s[ok]%s    %s\n' "$GREEN" "$PLAIN" "$1"
	else
		printf '  %s[WRONG]%s %s: %s times not\n' "$RED" "$PLAIN" "$1" "$count"
		wrong=$((wrong + 1))
	fi
}
