# shellcheck shell=bash
# For the tasks that must neither see nor change an earlier build.

# Enters a copy of clients/java, which is removed at the exit.
enter_copy() {
	copy=$(mktemp -d)
	trap 'rm -rf "$copy"' EXIT
	tar -C "$(dirname "${BASH_SOURCE[0]}")/.." --exclude=target -cf - . | tar -C "$copy" --no-same-owner -xf -
	cd "$copy" || exit
}
