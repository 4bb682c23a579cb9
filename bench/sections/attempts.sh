# shellcheck shell=bash disable=SC2154,SC2034
# The machine instructions that bench/attempts counts. A busy machine does not disturb them, so one round is enough.

run_attempts() {
	local counts figure count
	counts=$("${AS_POSTGRES[@]}" env -C "$WORK" BUILT_COPY="$WORK/src" "$WORK/src/bench/attempts")
	while read -r figure count; do
		record "$figure" "$count"
	done <<<"$counts"
}

# attempts_row TEXT PART
attempts_row() {
	local edition cells=()
	for edition in extension kit; do
		cells+=("$(median "$edition.$2")" "$(divide "$(median "$edition.$2")" "$(median "$edition.floor")")")
	done
	table_row "$1" "${cells[@]}"
}

report_attempts() {
	printf "## attempts: the server's instructions for a message whose handler inserts a row\n\n"
	table_head '' extension '/ floor' kit '/ floor'
	attempts_row 'the floor: only the inbox' floor
	attempts_row 'a bare queue: only a lease, its owner, its order and the seal' bare
	attempts_row 'a busy queue; the target is twice the floor' busy
	attempts_row '... without the seal' unsealed
	attempts_row '... if each message has a successor' successor
	attempts_row 'a lone message' lone
	attempts_row "... storing it, with \`put_message()\`" stored
}
