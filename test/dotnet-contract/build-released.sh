#!/bin/bash
#
# build-released.sh FOLDER PROJECT [VERSION...]: packs the libraries of each release from the git history, into
# FOLDER/packages. Then it builds PROJECT on them, into FOLDER/VERSION/bin. That project imports Library.props.
# The default is the first release with these libraries, and the last release.

set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
# shellcheck source=scripts/dotnet.sh
. "$root/scripts/dotnet.sh"

# The analyzers take much of a build's time, and have seen this code before.
options=(--disable-build-servers -maxCpuCount:1 -p:RunAnalyzers=false -p:NuGetAudit=false)

read -r last_release _ <"$root/sql/update/RELEASED"
versions=("${@:3}")
[ ${#versions[@]} -gt 0 ] || versions=(1.6.0 "$last_release")

for version in "${versions[@]}"; do
	folder=$1/$version
	commit=$(awk -v version="$version" '$1 == version { print $2 }' "$root/sql/update/RELEASED")
	mkdir -p "$folder"
	git -C "$root" archive "$commit" clients/dotnet examples/dotnet/Directory.Build.props outbox.control LICENSE |
		tar -C "$folder" --no-same-owner -xf -
	"${DOTNET_SDK[@]}" pack "$folder/clients/dotnet" --output "$1/packages" "${options[@]}"
	"${DOTNET_SDK[@]}" build "$2" --artifacts-path "$folder" "${options[@]}" -p:ReleasedVersion="$version" \
		-p:ReleasedLibrary="$folder/clients/dotnet/build/bin/PgOutbox.EntityFrameworkCore/release"
done
