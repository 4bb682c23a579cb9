# shellcheck shell=bash
# OUTBOX_TEST_WITHOUT names the languages whose tests a run leaves out, on a machine that lacks their packages.
# scripts/test sources this file.

LANGUAGES=(dotnet python typescript)
IFS=', ' read -r -a LEFT_OUT <<<"${OUTBOX_TEST_WITHOUT:-}"

is_left_out() { [[ " ${LEFT_OUT[*]} " == *" $1 "* ]]; }

check_left_out_languages() {
	local language
	for language in "${LEFT_OUT[@]}"; do
		[[ " ${LANGUAGES[*]} " == *" $language "* ]] ||
			die "OUTBOX_TEST_WITHOUT names \"$language\", but the languages are: ${LANGUAGES[*]}"
	done
}

# has_language FILE LANGUAGE: whether a TAP file tests that language. TypeScript has all that needs packages from npm,
# and Python all that needs its environments from conda-forge.
has_language() {
	[[ $1 != "$2"/* && $1 != "libraries/$2.pl" ]] || return 0
	case $2 in
		python) grep -q '^needs_python' "$ROOT/test/t/$1" ;;
		typescript) grep -qE '^needs_npm|\bnpm_folder\(' "$ROOT/test/t/$1" ;;
		*) return 1 ;;
	esac
}

# without_left_out RUN...: prints those of the TAP runs that stay.
without_left_out() {
	local run language
	for run; do
		for language in "${LEFT_OUT[@]}"; do
			! has_language "${run%%:*}" "$language" || continue 2
		done
		say "$run"
	done
}
