# shellcheck shell=bash
# For scripts/test: which tests a subsystem has, and what TAP files need. A subsystem is a folder of test/t/.

SUBSYSTEMS_LIST=test/regress/subsystems.list

all_subsystems() { find "$ROOT/test/t" -mindepth 1 -maxdepth 1 -type d -printf '%f\n' | sort; }

is_subsystem() { grep -qxF -e "$1" <<<"$(all_subsystems)"; }

# tap_files_of SUBSYSTEM...: prints their paths below test/t/.
tap_files_of() { (cd "$ROOT/test/t" && find "$@" -name '*.pl' | sort); }

all_tap_files() { (cd "$ROOT/test/t" && printf '%s\n' */*.pl | sort); }

# listed_tap_files NAME: prints the files of test/t/NAME.list, which are the first words of its lines.
listed_tap_files() { awk '/^[^#]/ { print $1 }' "$ROOT/test/t/$1.list" | sort -u; }

# sql_tests_of SUBSYSTEM...: prints the names that test/regress/run takes.
sql_tests_of() {
	awk -v wanted=" $* " 'index(wanted, " " $1 " ") { for (i = 2; i <= NF; i++) print $i }' "$ROOT/$SUBSYSTEMS_LIST"
}

# Ends the run unless the list gives each SQL and isolation test one subsystem, and names nothing else.
check_subsystems_list() {
	local subsystems existing listed names
	mapfile -t subsystems < <(all_subsystems)
	existing=$(cd "$ROOT" && find sql test/regress/sql test/isolation/specs -maxdepth 1 \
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

# with_modules FILE...: prints these paths, and those of the modules in test/perl/ that the files use, directly or not.
with_modules() {
	local files=("$@") i module
	for ((i = 0; i < ${#files[@]}; i++)); do
		while read -r module; do
			[[ " ${files[*]} " == *" $module "* ]] || files+=("$module")
		done < <(grep -oP "^\s*(use|use parent|require) '?\KOutbox\w+" "${files[i]}" | sed "s|.*|$ROOT/test/perl/&.pm|")
	done
	printf '%s\n' "${files[@]}"
}
