# shellcheck shell=bash
# For scripts/test and .ci/run: which clients a run needs, builds and leaves out. clients/README.md has their tasks.

# OUTBOX_TEST_WITHOUT names clients, or npm.
IFS=', ' read -r -a LEFT_OUT <<<"${OUTBOX_TEST_WITHOUT:-}"

all_clients() { (cd "$ROOT/clients" && dirname -- */tasks); }

is_left_out() { [[ " ${LEFT_OUT[*]} " == *" $1 "* ]]; }

# has_changed CLIENT: whether its guide, or its folder without the tests, differs from the last release in more than the version.
# Once it has passed all its tests on this machine, it counts as unchanged. Without the history, each one has changed.
# OUTBOX_TEST_CHANGED=CLIENT,... says so instead.
has_changed() {
	local released commit changes
	if [ -n "${OUTBOX_TEST_CHANGED+set}" ]; then
		[[ ,$OUTBOX_TEST_CHANGED, == *",$1,"* ]]
		return
	fi
	[ ! -e "$(verdict_of "$1")" ] || return 1
	read -r released commit <"$ROOT/sql/update/RELEASED"
	changes=$(git -C "$ROOT" diff -U0 "$commit" -- {clients,examples}/"$1" "docs/$1.md" ":!clients/$1/"{t,test,tests} 2>/dev/null) ||
		return 0
	[ "$(sed -n "/^---/d; s/$released/VERSION/g; s/^-//p" <<<"$changes")" != \
		"$(sed -n "/^+++/d; s/$(cut -d "'" -f 2 <(grep ^default_version "$ROOT/outbox.control"))/VERSION/g; s/^+//p" <<<"$changes")" ]
}

# verdict_of CLIENT: prints the file which records that its present files have passed all its tests on this machine.
verdict_of() {
	say "$(cache_folder)/verdicts/client-$1-$(cd "$ROOT" &&
		git ls-files -z --cached --others --exclude-standard -- {clients,examples}/"$1" "docs/$1.md" 2>/dev/null |
		xargs -0 sha256sum 2>/dev/null | sha256sum | cut -c -32)"
}

# record_verdicts RUN...: after a run without failures, for each client that has had its linters and all its TAP runs.
record_verdicts() {
	local client
	for client in $(all_clients); do
		if [ -n "${OUTBOX_VERDICTS:-}" ] && { wants_lint_of "$client" || [ ! -e "$ROOT/clients/$client/tasks/lint" ]; } &&
			! tap_files_of "$client" | in_full | grep -qvxFf <(printf '%s\n' "$@"); then
			touch "$(verdict_of "$client")"
		fi
	done
}

# Copies its input, which has TAP runs. A client that has changed gets its runs of release.list too.
with_changed_clients() {
	local client added=
	for client in $(all_clients); do
		! has_changed "$client" || added+=$(listed_tap_files release | grep "^$client/" || true)$'\n'
	done
	{ grep -vxFf <(sed -n 's/:full$//p' <<<"$added") && say "$added"; } | grep . | sort -u
}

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

# Builds the real Debezium in the checkout's copy, and exports OUTBOX_DEBEZIUM as its command. It needs a newer JDK than
# the client for Java, whose build has chosen Maven's repository. conda-forge has one for a machine that lacks it.
build_debezium() {
	local run=$WORK/src/bench/debezium/run missing
	export OUTBOX_DEBEZIUM_JDK=${JAVA_HOME:-}
	if [ -n "$("${AS_POSTGRES[@]}" "$run" --check)" ] && command -v micromamba >/dev/null &&
		conda_create jdk openjdk=21; then
		OUTBOX_DEBEZIUM_JDK=$WORK/conda/jdk/lib/jvm
	fi
	missing=$("${AS_POSTGRES[@]}" JAVA_HOME="$OUTBOX_DEBEZIUM_JDK" "$run" --check)
	if [ -n "$missing" ]; then
		go_on_without "$missing, for the test with Debezium"
		return
	fi
	quietly "${AS_POSTGRES[@]}" JAVA_HOME="$OUTBOX_DEBEZIUM_JDK" env -C "$WORK" "$run" --build ||
		die 'could not build Debezium. OUTBOX_TEST_WITHOUT=java leaves it out.'
	export OUTBOX_DEBEZIUM=$run
}
