# shellcheck shell=bash
# For scripts/test: which tests a subsystem has, and what TAP files need. A subsystem is a folder of test/t/,
# or a client. A TAP file's name is its path below test/t/, or CLIENT/FILE for clients/CLIENT/t/FILE.

SUBSYSTEMS_LIST=test/sql/regress/subsystems.list

# Copies its input, with the names of TAP files in place of their paths.
tap_names() { sed -E 's,.*test/t/,,; s,.*clients/([^/]+)/t/,\1/,'; }

# tap_paths RUN...: prints them with their paths in the checkout.
tap_paths() {
	local run
	for run; do
		if [ -d "$ROOT/clients/${run%%/*}/t" ]; then
			say "clients/${run%%/*}/t/${run#*/}"
		else
			say "test/t/$run"
		fi
	done
}

all_tap_files() { (cd "$ROOT" && printf '%s\n' {test/t/*,clients/*/t}/*.pl) | tap_names | sort; }

all_subsystems() { all_tap_files | cut -d / -f 1 | sort -u; }

is_subsystem() { grep -qxF -e "$1" <<<"$(all_subsystems)"; }

# tap_files_of SUBSYSTEM...: prints their names. A client's run of the common suite is CLIENT/contract.pl or
# libraries/CLIENT.pl, and belongs to both the client and "libraries".
tap_files_of() {
	all_tap_files | awk -F / -v wanted=" $* " '
		function is_wanted(name) { return index(wanted, " " name " ") }
		is_wanted($1) || $2 == "contract.pl" && is_wanted("libraries") ||
			$1 == "libraries" && is_wanted(substr($2, 1, length($2) - 3))'
}

# listed_tap_files NAME: prints the files of test/t/NAME.list, which are the first words of its lines.
listed_tap_files() { awk '/^[^#]/ { print $1 }' "$ROOT/test/t/$1.list" | sort -u; }

# releases_of FILE: prints the releases that a file of update/ runs for, the newest first. They are those of
# sql/update/RELEASED, back to the one that the file names in a line "# Runs for each release since VERSION."
releases_of() {
	local since
	since=$(sed -n 's/^# Runs for each release since \([0-9.]*[0-9]\)\.$/\1/p' "$ROOT/test/t/$1")
	[ -z "$since" ] || awk -v since="$since" '{ print $1 } $1 == since { exit }' "$ROOT/sql/update/RELEASED"
}

# tap_runs_of FILE...: prints FILE:VERSION for each release of a file, and any other argument as it is.
tap_runs_of() {
	local file releases
	for file; do
		releases=()
		[[ $file != update/*.pl ]] || mapfile -t releases < <(releases_of "$file")
		[ ${#releases[@]} -gt 0 ] || say "$file"
		[ ${#releases[@]} = 0 ] || printf '%s\n' "${releases[@]/#/$file:}"
	done | sort -u
}

# Copies its input, which has a file on each line. A file that release.list has as FILE:full becomes that run.
in_full() {
	awk 'NR == FNR { is_listed[$0]; next } { print(($0 ":full") in is_listed ? $0 ":full" : $0) }' \
		<(listed_tap_files release) -
}

all_tap_runs() {
	local files
	mapfile -t files < <(all_tap_files)
	tap_runs_of "${files[@]}"
}

# Prints the runs of "scripts/test --release": release.list, and the releases between a file's oldest and its newest.
tap_runs_before_release() {
	local file
	{
		listed_tap_files release
		for file in $(tap_files_of update); do
			releases_of "$file" | sed -e 1d -e '$d' -e "s|^|$file:|"
		done
	} | sort -u
}

# sql_tests_of SUBSYSTEM...: prints the names that test/sql/regress/run takes.
sql_tests_of() {
	awk -v wanted=" $* " 'index(wanted, " " $1 " ") { for (i = 2; i <= NF; i++) print $i }' "$ROOT/$SUBSYSTEMS_LIST"
}

# Ends the run unless the list gives each SQL and isolation test one subsystem, and names nothing else.
check_subsystems_list() {
	local subsystems existing listed names
	mapfile -t subsystems < <(all_subsystems)
	existing=$(cd "$ROOT" && find sql test/sql/regress/sql test/sql/isolation/specs -maxdepth 1 \
		\( -name '*.sql' -o -name '*.spec' \) ! -name 'outbox--*' -printf '%f\n' | sed 's/\.[a-z]*$//' | sort -u)
	listed=$(sql_tests_of "${subsystems[@]}" | sort)

	names=$(awk '/^[^#]/ { print $1 }' "$ROOT/$SUBSYSTEMS_LIST" | sort -u | comm -23 - <(all_subsystems) | xargs)
	[ -z "$names" ] || die "$SUBSYSTEMS_LIST names subsystems that are no folders of test/t/: $names"
	names=$(uniq -d <<<"$listed" | xargs)
	[ -z "$names" ] || die "$SUBSYSTEMS_LIST names these tests twice: $names"
	names=$(comm -13 <(echo "$existing") <(echo "$listed") | xargs)
	[ -z "$names" ] || die "$SUBSYSTEMS_LIST names tests that do not exist: $names"
	names=$(comm -23 <(echo "$existing") <(echo "$listed") | xargs)
	[ -z "$names" ] || die "these tests are in no subsystem, add them to $SUBSYSTEMS_LIST: $names"
}

# with_modules FILE...: prints these paths, and those of our modules that the files use, directly or not.
with_modules() {
	local files=("$@") i name module
	for ((i = 0; i < ${#files[@]}; i++)); do
		while read -r name; do
			for module in "$ROOT"/{test/perl,clients/*/t}/"$name.pm"; do
				[[ ! -e $module || " ${files[*]} " == *" $module "* ]] || files+=("$module")
			done
		done < <(grep -oP "^\s*(use|use parent|require) '?\KOutbox\w+" "${files[i]}")
	done
	printf '%s\n' "${files[@]}"
}

# sources_of_runs RUN...: the same for TAP runs, which are names with or without a release.
sources_of_runs() {
	local files
	mapfile -t files < <(tap_paths "${@%%:*}")
	with_modules "${files[@]/#/$ROOT/}"
}

# started_releases RUN...: prints the releases whose programs these TAP runs start. They are the newest one, the twin's,
# the one of each run, and those that a file or its modules name in a call of release_install().
started_releases() {
	local sources
	mapfile -t sources < <(sources_of_runs "$@")
	{
		head -n 1 "$ROOT/sql/update/RELEASED" | cut -d ' ' -f 1
		[ -z "${TWIN_RELEASE:-}" ] || say "$TWIN_RELEASE"
		printf '%s\n' "$@" | sed -n 's/.*:\([0-9]\)/\1/p'
		sed -n "s/^[^#]*release_install('\([0-9.]*\)').*/\1/p" "${sources[@]}"
	} | sort -u
}
