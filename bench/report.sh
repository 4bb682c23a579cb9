# shellcheck shell=bash disable=SC2154
# From figures to text: medians, tables, verdicts, plots, bench/RESULTS.md.

# spread_of [DECIMALS]: of numbers, one a line: "median (min to max)".
spread_of() {
	sort -n | awk -v d="${1:-0}" '{ v[NR] = $1 }
		END { printf "%.*f (%.*f to %.*f)", d, NR % 2 ? v[(NR + 1) / 2] : (v[NR / 2] + v[NR / 2 + 1]) / 2, d, v[1], d, v[NR] }'
}

# spread NAME [DECIMALS], median NAME [DECIMALS]: of a figure's rounds.
spread() { tr ' ' '\n' <<<"${figures[$1]}" | grep . | spread_of "${2:-0}"; }

median() { spread "$@" | cut -d' ' -f1; }

highest() { tr ' ' '\n' <<<"${figures[$1]}" | sort -n | tail -n 1; }

# table HEADING... -- then rows by table_row
table_head() {
	local cell
	printf '|'
	for cell in "$@"; do printf ' %s |' "$cell"; done
	printf '\n|'
	for cell in "$@"; do printf -- '---|'; done
	printf '\n'
}

table_row() {
	local cell
	printf '|'
	for cell in "$@"; do printf ' %s |' "$cell"; done
	printf '\n'
}

# compare_row TEXT FIGURE [DECIMALS]: of the figures release_FIGURE, tree_FIGURE and ratio_FIGURE.
compare_row() {
	table_row "$1" "$(spread "release_$2" "${3:-0}")" "$(spread "tree_$2" "${3:-0}")" "$(spread "ratio_$2" 2)"
}

# target TEXT FIGURE at_least|at_most|below GOAL [DECIMALS]: one line of the table
# of targets, by the figure's median.
target() {
	local value
	value=$(median "$2" 4)
	table_row "$1" "${3//_/ } $4" "$(spread "$2" "${5:-2}")" \
		"$(awk -v v="$value" -v how="$3" -v goal="$4" 'BEGIN {
			v += 0; goal += 0
			if (how == "at_least" ? v >= goal : how == "at_most" ? v <= goal : v < goal) print "reached"
			else if (goal == 0) printf "missed by %g\n", v
			else if (how != "at_least" && v > 2 * goal) printf "missed: %.3g times the goal\n", v / goal
			else printf "missed by %.*f %%\n", (d = (how == "at_least" ? goal - v : v - goal) / goal * 100) < 10, d }')" \
		>>"$WORK/report/$section.targets"
}

# plot NAME TITLE UNIT LABEL=FIGURE...: horizontal bars of medians, with whiskers.
# Prints the line that shows it.
plot() {
	local name=$1 title=$2 unit=$3 bar
	mkdir -p "$WORK/report/plots"
	for bar in "${@:4}"; do
		printf '%s\t%s\n' "${bar%=*}" "$(tr ' ' '\n' <<<"${figures[${bar##*=}]}" | grep . | sort -n | tr '\n' ' ')"
	done | awk -v title="$title" -v unit="$unit" -f "$WORK/src/bench/plot.awk" >"$WORK/report/plots/$name.svg"
	printf '\n![%s](plots/%s.svg)\n' "$title" "$name"
}

commit_id() {
	local id
	if ! id=$(git -C "$ROOT" rev-parse --short HEAD 2>/dev/null); then
		echo "unknown"
	elif git -C "$ROOT" diff --quiet HEAD -- src sql; then
		echo "$id"
	else
		echo "$id with changes"
	fi
}

# Sets $RUN_DATE and $RUN_SETUP. Call it when the checkout is copied, because that may get new commits during the run.
describe_run() {
	local command=bench/run cpus
	[ "$mode" = normal ] || command+=" --$mode"
	[ -z "$against" ] || command+=" --against $against"
	cpus="$(nproc) cores of $(sed -n '/^model name/ { s/^[^:]*: //p; q }' /proc/cpuinfo)"
	RUN_DATE=$(date -u +%Y-%m-%d)
	RUN_SETUP="at commit $(commit_id), by \`$command --rounds $rounds\`, on $cpus."
}

report_head() {
	cat <<-TEXT
		# Benchmark results

		Measured on $RUN_DATE $RUN_SETUP

		| machine | |
		|---|---|
		| memory | $(awk '/^MemTotal/ { printf "%d GB", $2 / 1048576 + 0.5 }' /proc/meminfo) |
		| system | $(. /etc/os-release && echo "$PRETTY_NAME"), Linux $(uname -r | cut -d- -f1), data on $(df --output=fstype "$WORK" | tail -n 1) |
		| PostgreSQL | $("$PG_CONFIG" --version | cut -d' ' -f2), fsync and synchronous_commit on, shared_buffers 512 MB |
		| NATS | $(nats-server --version | sed 's/: v/ /'), libnats $(pkg-config --modversion libnats 2>/dev/null || echo unknown), file storage |

		The clients, PostgreSQL, the relay and nats-server share the CPUs. NATS has one replica and no TLS, unless a section
		says otherwise. To repeat one section, run \`bench/run NAME\` with the first word of its heading.

		The things that a section compares take turns in each round. A figure is the median of the rounds, with the lowest and
		the highest in parentheses. Ratios are calculated for each round. Compare figures only within a section.
		To *drain* is to publish a backlog, and "us" means microseconds.
	TEXT
}

is_measured() { [ -s "$WORK/report/$1.md" ]; }

# write_report EARLIER SECTION...: prints a report of these sections. The file EARLIER, unless it is empty, supplies
# the head and the sections that this run has not measured.
write_report() {
	local earlier=$1 head section
	head=$(sed '/^## /,$d' "$earlier")
	[ -n "$head" ] || head=$(report_head)
	printf '%s\n' "$head"
	for section in "${@:2}"; do
		printf '\n'
		if is_measured "$section"; then
			head -n 1 "$WORK/report/$section.md"
			[[ $head == *"$RUN_SETUP"* ]] || printf '\nThis section was measured on %s %s\n' "$RUN_DATE" "$RUN_SETUP"
			tail -n +2 "$WORK/report/$section.md"
		else
			awk -v name="$section" '/^## / { inside = $0 ~ "^## " name "(:|$)" } inside' "$earlier"
		fi
	done | cat -s | sed '${/^$/d}'
}

shows_plot() { grep -qF "(plots/$(basename "$1"))" "$output"; }

# save_report SECTION...: writes $output, which may have these sections, and its plots.
# A whole run keeps nothing of an earlier report, so that no old figure stands under its head.
save_report() {
	local earlier=$output plots section plot has_news=
	for section; do
		! is_measured "$section" || has_news=yes
	done
	if [ -z "$has_news" ]; then
		say "$output is unchanged, because none of its sections was measured."
		return
	fi
	if [ -n "$is_whole" ] || [ ! -f "$output" ]; then
		earlier=/dev/null
	fi
	write_report "$earlier" "$@" >"$WORK/RESULTS.md"
	plots=$(dirname "$output")/plots
	mkdir -p "$plots"
	cp "$WORK/RESULTS.md" "$output"
	for plot in "$WORK"/report/plots/*.svg; do
		! shows_plot "$plot" || cp "$plot" "$plots/"
	done
}

remove_unused_plots() {
	local plot
	for plot in "$ROOT"/bench/plots/*.svg; do
		shows_plot "$plot" || rm -f "$plot"
	done
}

print_targets() {
	local section
	for section in "${all[@]}"; do
		[ -s "$WORK/report/$section.targets" ] || continue
		title "targets of $section"
		table_head target goal measured verdict
		cat "$WORK/report/$section.targets"
	done
}
