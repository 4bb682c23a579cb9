# shellcheck shell=bash
# Finds the skips in the logs of tests, and compares them with test/skips.list. scripts/test sources this file.

# skips_of_step NAME LOG: prints "NAME: REASON" for each skip in a log of TAP.
skips_of_step() {
	sed -nE "s/^(1\.\.0|ok .*) # SKIP */$1: /Ip" "$2" | sort -u
}

# skips_of_tap LOG: the same for the output of test/t/run.
skips_of_tap() {
	sed -nE 's/^([^ ]+) +skipped( a part)?: /\1: /p' "$1"
}

# Prints those lines of its input that test/skips.list doesn't allow.
unlisted_skips() {
	local skip pattern patterns
	mapfile -t patterns < <(grep '^[^#]' "$ROOT/test/skips.list")
	while read -r skip; do
		for pattern in "${patterns[@]}"; do
			# shellcheck disable=SC2053
			[[ $skip != $pattern ]] || continue 2
		done
		say "$skip"
	done
}
