# shellcheck shell=bash
# Puts Go on the PATH, and downloads what the modules of this folder require. scripts/test sources this file.
# The TAP files compile their own programs, see t/OutboxGo.pm.

# shellcheck source=clients/go/tasks/toolchain.sh
. "$ROOT/clients/go/tasks/toolchain.sh"

# Root must not link what the servers' user could have written, so that user has caches of its own.
use_go_caches() {
	local folder
	if [ "$EUID" != 0 ]; then
		AS_POSTGRES+=("GOCACHE=$(go env GOCACHE)" "GOMODCACHE=$(go env GOMODCACHE)")
		return
	fi
	folder=$(cache_folder)/go-$SERVER_USER
	install -d -o "$SERVER_USER" "$folder"
	AS_POSTGRES+=("GOCACHE=$folder/build" "GOMODCACHE=$folder/modules")
}

go_as_tester() { quietly "${AS_POSTGRES[@]}" env "GOPROXY=$(go env GOPROXY)" go -C "$@"; }

download_go_modules() {
	local file
	while read -r file; do
		go_as_tester "${file%/*}" mod download || return
	done < <(find "$WORK/src/clients/go" -name go.mod)
	# A user's "go mod tidy" also needs what the tests of our dependencies import.
	go_as_tester "$WORK/src/clients/go" mod tidy -diff
}

use_go
use_go_caches
download_go_modules || die 'could not download the modules for Go. OUTBOX_TEST_WITHOUT=go leaves it out.'
! wants_lint_of go || find_conda_programs golangci-lint
export OUTBOX_GO_IS_READY=1
