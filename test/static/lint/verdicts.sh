# shellcheck shell=bash
# Remembers the checks that have passed, so that a linter or analyzer does not read the same input again.
# OUTBOX_VERDICTS names the folder, and without it nothing is remembered. A failure is never remembered.
#
# A key stands for all that a verdict depends on: the tool's version, its options, and the files that it reads.

# key_of TEXT FILE...: prints a key for the text and the files' contents. It fails if a file cannot be read.
key_of() (
	set -o pipefail
	{ printf '%s\n' "$1" && sha256sum -- "${@:2}" | cut -c 1-64; } | sha256sum | cut -c 1-64
)

has_passed() { [ -n "${OUTBOX_VERDICTS:-}" ] && [ -f "$OUTBOX_VERDICTS/$1" ]; }

# note_passed KEY...: a folder that cannot be written only costs time in the next run.
note_passed() {
	[ -z "${OUTBOX_VERDICTS:-}" ] || touch "${@/#/$OUTBOX_VERDICTS/}" 2>/dev/null || true
}
