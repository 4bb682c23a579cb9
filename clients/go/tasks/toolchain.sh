# shellcheck shell=bash
# For the other tasks and the benchmark: which Go they use.

# The oldest release that the library supports, as in go.mod. golangci-lint cannot read a newer standard library.
GO_RELEASE=1.26

has_go() { [[ $(GOTOOLCHAIN=local go env GOVERSION 2>/dev/null) == "go$GO_RELEASE".* ]]; }

# Puts that release on the PATH: the machine's, or else conda-forge's. The caller has sourced scripts/lib.sh.
use_go() {
	export GOTOOLCHAIN=local GOWORK=off
	! has_go || return 0
	conda_create go "go-nocgo=$GO_RELEASE" || die "could not install Go $GO_RELEASE"
	PATH=$WORK/conda/go/bin:$PATH
}
