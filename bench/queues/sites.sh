# shellcheck shell=bash disable=SC2154,SC2034
# The databases of the contestants, which may be on several servers at once. A site is such a database.

declare -A hosts=() ports=() other_servers=()
SITE_SETTINGS=('track_commit_timestamp = on' 'max_worker_processes = 24')

# at SITE COMMAND...
at() { PGHOST=${hosts[$1]} PGPORT=${ports[$1]} PGDATABASE=$1 "${@:2}"; }

# add_site DATABASE [STATEMENTS]: it is on the server that libpq's variables name. create_effects gets the statements.
add_site() {
	hosts[$1]=$PGHOST
	ports[$1]=$PGPORT
	at "$1" create_effects "${@:2}"
}

# fresh_other_postgres FOLDER [SETTING...]: as fresh_postgres, in that folder of $WORK and beside the usual server.
fresh_other_postgres() {
	local WORK=$WORK/$1
	local PG_DATA=$WORK/pg
	mkdir -p "$WORK"
	other_servers[$1]=$PG_DATA
	# bench/run knows only of the usual server.
	trap stop_other_servers EXIT
	fresh_postgres "${@:2}"
}

stop_other_servers() {
	local PG_DATA
	for PG_DATA in "${other_servers[@]}"; do
		stop_postgres
	done
}

start_over() {
	stop_other_servers
	stop_postgres
	fresh_stream
}

# Starts the site "tree" on the usual server, which libpq's variables then name.
start_tree() {
	fresh_postgres "${SITE_SETTINGS[@]}"
	new_database tree
	add_site tree
}

# Starts the sites "release" and "tree", each on a server of its version. Afterwards libpq's variables name the tree.
start_both_versions() {
	start_over
	PG_BIN=$WORK/before$PG_BIN fresh_other_postgres released "${SITE_SETTINGS[@]}"
	new_database release
	[ "$(sql -c "SELECT extversion FROM pg_extension WHERE extname = 'outbox'")" = "$release" ] ||
		die "the server does not run release $release"
	add_site release
	start_tree
}

# copy_events FROM TO: check_effects looks up each effect's aggregate in this table.
copy_events() {
	at "$1" sql -c 'COPY events TO STDOUT' |
		at "$2" sql -c 'TRUNCATE events' -c 'COPY events FROM STDIN' -c 'ANALYZE events'
}
