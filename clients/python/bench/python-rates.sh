# shellcheck shell=bash disable=SC2154,SC2034
# The rates of the Python library, against those of the last release's library on that release's server.

# shellcheck source=clients/python/bench/python-queues.sh
. "$WORK/src/clients/python/bench/python-queues.sh"

# of_site SITE ARGUMENTS...: from_table, with the server and the library of the site "tree" or "release".
of_site() {
	local python_sources=$WORK/src
	[ "$1" = tree ] || python_sources=$WORK/before/src
	at "$1" from_table "$1_$2" "${@:3}"
}

run_python_rates() {
	local client site figure turns=()
	short_backlog=$(pick 2000 4000 20000)
	long_backlog=$(pick 10000 20000 100000)
	install_python
	install_release
	start_both_versions
	send_both_backlogs
	copy_events tree release
	turns+=("of_site tree bare short $short_backlog $short_backlog bare psycopg $CONCURRENCY")
	for client in "${CLIENTS[@]}"; do
		for site in tree release; do
			turns+=("of_site $site ${client}_single short $short_backlog $short_backlog queue $client $CONCURRENCY")
		done
		for site in tree release; do
			turns+=("of_site $site ${client}_batches order $long_backlog $long_backlog batches $client $PYTHON_BATCH")
		done
	done
	each_round in_turns "${turns[@]}"
	for client in "${CLIENTS[@]}"; do
		for figure in "${client}_single" "${client}_batches"; do
			record_ratios "${figure}_to_release" "tree_$figure" "release_$figure"
		done
	done
	record_ratios bare_to_release tree_bare release_psycopg_single
}

report_python_rates() {
	local client kind figure
	cat <<-TEXT
		## python-rates: Python against $release

		The handlers are those of \`python-queues\`. Each library runs on a server of its own version.
		The bare loop has no library, and only starts a thread for each attempt.

	TEXT
	table_head 'messages/s' "$release" 'this commit' "this commit / $release"
	for client in "${CLIENTS[@]}"; do
		for kind in single batches; do
			figure=${client}_$kind
			table_row "$client, $kind" "$(spread "release_$figure")" "$(spread "tree_$figure")" \
				"$(spread "${figure}_to_release" 2)"
			target "$client, $kind: this commit / $release" "${figure}_to_release" at_least 1
		done
	done
	table_row 'psycopg, single: the bare loop' "$(spread release_psycopg_single)" "$(spread tree_bare)" \
		"$(spread bare_to_release 2)"
}
