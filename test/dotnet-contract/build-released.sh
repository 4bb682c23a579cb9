#!/bin/bash
#
# build-released.sh FOLDER PROJECT: packs the libraries of the last release from the git history, into FOLDER/packages.
# Then it builds PROJECT on them, into FOLDER/bin. That project imports Library.props, which defines RELEASED.

set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
# shellcheck source=scripts/dotnet.sh
. "$root/scripts/dotnet.sh"

# The analyzers take much of a build's time, and have seen this code before.
options=(--disable-build-servers -maxCpuCount:1 -p:RunAnalyzers=false -p:NuGetAudit=false)

read -r _ commit <"$root/sql/update/RELEASED"
mkdir "$1"
git -C "$root" archive "$commit" clients/dotnet examples/dotnet/Directory.Build.props outbox.control LICENSE |
	tar -C "$1" --no-same-owner -xf -
"${DOTNET_SDK[@]}" pack "$1/clients/dotnet" --output "$1/packages" "${options[@]}"
"${DOTNET_SDK[@]}" build "$2" --artifacts-path "$1" "${options[@]}" \
	-p:ReleasedLibrary="$1/clients/dotnet/build/bin/PgOutbox.EntityFrameworkCore/release"
