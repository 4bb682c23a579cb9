# shellcheck shell=bash disable=SC2154,SC2034
# bench/run --against: a section measures the commit $against and the checkout in turns. These are the sides "commit"
# and "tree". Both run the checkout's sections and tools. The commit supplies the extension, the kit, their programs,
# and the libraries in clients/.

# Installs the commit into $WORK/against, and makes the sources of its turns.
prepare_commit() {
	local sources=$WORK/against/sources
	say "building $against"
	install_commit "$against" "$WORK/against"
	cp -a "$WORK/src" "$sources"
	find "$sources/clients" -mindepth 2 -maxdepth 2 ! -name bench -exec rm -r {} +
	tar -C "$WORK/against/src" --exclude='clients/*/bench' -cf - clients | tar -C "$sources" -xf -
}

# write_figures FILE: a line for each figure, with its name and its median.
write_figures() {
	local name
	for name in "${!figures[@]}"; do
		say "$name $(median "$name" 4)"
	done | sort >"$1"
}

# measure_side SIDE: for run_apart. It runs one round in $WORK/turn, and writes the figures to $WORK/SIDE.figures.
measure_side() {
	local results=$WORK/$1.figures sources=$WORK/src
	if [ "$1" = commit ]; then
		sources=$WORK/against/sources
		use_postgres "$WORK/against$PG_BIN"
	fi
	WORK=$WORK/turn
	mkdir "$WORK"
	cp -a "$sources" "$WORK/src"
	figures=()
	rounds=1
	measure_section write_figures "$results"
}

# take_turn SIDE: it leaves no server, stream or file for the next turn.
take_turn() {
	[ "$status" = 0 ] || return 0
	say "  the $1"
	run_apart measure_side "$1"
	stop_postgres
	stop_nats
	rm -rf "$WORK/turn" "$WORK/nats"
	start_nats
}

# A figure that is 0 for the commit has no ratio.
compare_round() {
	local name of_commit of_tree
	in_turns 'take_turn commit' 'take_turn tree'
	[ "$status" = 0 ] || return 0
	while read -r name of_commit of_tree; do
		record "commit_$name" "$of_commit"
		record "tree_$name" "$of_tree"
		[ "$of_commit" = 0.0000 ] || record "ratio_$name" "$(divide "$of_tree" "$of_commit" 4)"
	done < <(join "$WORK/commit.figures" "$WORK/tree.figures") >/dev/null
}

report_comparison() {
	local name decimals
	printf '## %s: against %s\n\n' "$section" "$against"
	table_head figure "$against" 'this commit' "this commit / $against"
	for name in $(printf '%s\n' "${!figures[@]}" | sed -n 's/^tree_//p' | sort); do
		decimals=$(($(median "tree_$name") < 100 ? 2 : 0))
		table_row "$name" "$(spread "commit_$name" "$decimals")" "$(spread "tree_$name" "$decimals")" \
			"${figures[ratio_$name]:+$(spread "ratio_$name" 3)}"
	done
}

# Like run_apart, it sets $status.
compare_section() {
	PG_DATA=$WORK/turn/pg
	figures=()
	each_round compare_round
	[ "$status" != 0 ] || report_comparison >"$WORK/report/$section.md"
}
