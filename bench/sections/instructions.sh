# shellcheck shell=bash disable=SC2154,SC2034
# The machine instructions that bench/capture counts. A busy machine does not disturb them, so one round is enough.

run_instructions() {
	local counts kind
	counts=$("${AS_POSTGRES[@]}" env -C "$WORK" BUILT_COPY="$WORK/src" "$WORK/src/bench/capture" --instructions)
	for kind in unguarded guarded kit given given_many captured projected unrelated memory memory_more; do
		record "$kind" "$(sed -n "1s/.* $kind \([0-9.]*\).*/\1/p" <<<"$counts")"
	done
}

report_instructions() {
	printf '## instructions: what a writer pays for an event\n\n'
	table_head '' instructions
	table_row "a transaction with an INSERT and \`enqueue()\`" "$(median unguarded)"
	table_row '... on a guarded table' "$(median guarded)"
	table_row '... with the kit' "$(median kit)"
	table_row 'an event with a given id, one of 1,000 in a transaction' "$(median given)"
	table_row '... one of 100,000' "$(median given_many)"
	table_row 'an inserted row of a captured table' "$(median captured)"
	table_row '... with a projection that queries a table' "$(median projected)"
	table_row 'an unrelated query' "$(median unrelated)"
	printf '\n'
	table_head '' 'memory, bytes an event'
	table_row 'a transaction with 100,000 events of given ids' "$(median memory)"
	table_row '... with 400,000' "$(median memory_more)"
}
