# shellcheck shell=bash
# For scripts/test and .ci/run: which clients a run needs, builds and leaves out. clients/README.md has their tasks.

# OUTBOX_TEST_WITHOUT names clients, or npm.
IFS=', ' read -r -a LEFT_OUT <<<"${OUTBOX_TEST_WITHOUT:-}"

all_clients() { (cd "$ROOT/clients" && dirname -- */tasks); }

is_left_out() { [[ " ${LEFT_OUT[*]} " == *" $1 "* ]]; }

check_left_out_names() {
	local name known
	known="$(all_clients | xargs) npm"
	for name in "${LEFT_OUT[@]}"; do
		[[ " $known " == *" $name "* ]] || die "OUTBOX_TEST_WITHOUT names \"$name\", but it can name only: $known"
	done
}

# runs_needing NAME RUN...: prints those of the TAP runs that need a client, or npm. They are the files in the client's
# folder, and those with a line that begins with "needs_NAME" or "# Needs NAME".
runs_needing() {
	local files
	files=$(compgen -G "$ROOT/clients/$1/t/*.pl" || true
		grep -lE "^(needs_|# Needs )$1\b" "$ROOT"/{test/t/*,clients/*/t}/*.pl || true)
	printf '%s\n' "${@:2}" | awk -F : -v names=" $(tap_names <<<"$files" | xargs) " '$1 && index(names, " " $1 " ")'
}

# without_left_out RUN...: prints those of the TAP runs that stay.
without_left_out() {
	local name
	printf '%s\n' "$@" | grep . | grep -vxFf <(for name in "${LEFT_OUT[@]}"; do runs_needing "$name" "$@"; done)
}

# leave_out_if_lacking CLIENT: adds it to LEFT_OUT if this machine cannot test it. A strict run ends instead.
leave_out_if_lacking() {
	local missing
	missing=$("$ROOT/clients/$1/tasks/check" test)
	[ -n "$missing" ] || return 0
	go_on_without "$missing, for the tests of $1"
	LEFT_OUT+=("$1")
}

# build_client CLIENT: its build is sourced, so that it can export what its tests need.
build_client() {
	# shellcheck source=/dev/null
	[ ! -e "$ROOT/clients/$1/tasks/build.sh" ] || . "$ROOT/clients/$1/tasks/build.sh"
}
