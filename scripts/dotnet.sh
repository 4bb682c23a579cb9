# shellcheck shell=bash
# Builds the C# for scripts/test, examples/dotnet/demo and bench/run. Nothing else needs .NET.
# OUTBOX_DOTNET names the folder of the built programs.

export DOTNET_CLI_TELEMETRY_OPTOUT=1 DOTNET_NOLOGO=1 DOTNET_CLI_UI_LANGUAGE=en
export DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE=true DOTNET_GENERATE_ASPNET_CERTIFICATE=false
# No build server outlives its command, and a killed program leaves no sockets behind.
export MSBUILDDISABLENODEREUSE=1 DOTNET_CLI_USE_MSBUILD_SERVER=0 DOTNET_EnableDiagnostics=0
# A host would watch every folder below the current one for changes of its settings.
export DOTNET_hostBuilder__reloadConfigOnChange=false

# The SDK's programs end before it pays to compile their code a second time.
DOTNET_SDK=(env DOTNET_TieredPGO=0 DOTNET_TC_CallCountingDelayMs=0xFFFFF DOTNET_gcServer=0 Configuration=Release dotnet)
DOTNET_BUILD=("${DOTNET_SDK[@]}" build --configuration Release --disable-build-servers -maxCpuCount:1)

has_dotnet() { grep -q '^10\.' <<<"$(dotnet --list-sdks 2>/dev/null)"; }

need_dotnet() {
	has_dotnet || die 'this needs the .NET 10 SDK. Install it from https://dotnet.microsoft.com/download,
or as the package dotnet-sdk-10.0 where your system has that.'
}

# build_dotnet PROJECT...: builds these in the copy of the checkout, unless OUTBOX_DOTNET is set already.
build_dotnet() {
	local project
	[ -z "${OUTBOX_DOTNET:-}" ] || return 0
	[ -d "$WORK/src" ] || copy_checkout
	say "building the C#"
	for project; do
		quietly "${DOTNET_BUILD[@]}" "$WORK/src/$project"
	done
	export OUTBOX_DOTNET=$WORK/src/examples/dotnet/build/bin
}

# assembly PROJECT: prints the file that "dotnet" runs.
assembly() { say "$OUTBOX_DOTNET/$1/release/$1.dll"; }

# For suite_dotnet. OUTBOX_DOTNET_RELEASED names the folder of the last release. Without the history it stays unset.
check_last_release() {
	local commit folder=$WORK/dotnet-released
	read -r _ commit <"$ROOT/sql/update/RELEASED"
	if ! git -C "$ROOT" cat-file -e "$commit" 2>/dev/null; then
		go_on_without 'the commit of the last release in the history, for its .NET libraries'
		return 0
	fi
	check "the last release compiles" "$ROOT/test/dotnet-contract/build-released.sh" "$folder" \
		"$WORK/src/test/dotnet-contract" || return 0
	check "the last release's API stays" "${DOTNET_SDK[@]}" pack "$WORK/src/clients/dotnet" --no-build \
		--output "$folder/compared" -p:ReleasedPackages="$folder/packages" || true
	give_to_postgres "$folder"
	export OUTBOX_DOTNET_RELEASED=$folder
}

# For suite_dotnet. OUTBOX_DOTNET_GUIDE is like OUTBOX_DOTNET, but has the guide's programs of 1.7.0 on today's
# libraries. Without the history it stays unset.
build_released_guide() {
	local commit folder=$WORK/dotnet-guide
	commit=$(awk '$1 == "1.7.0" { print $2 }' "$ROOT/sql/update/RELEASED")
	if ! git -C "$ROOT" cat-file -e "$commit" 2>/dev/null; then
		go_on_without 'the commit of release 1.7.0 in the history, for its .NET programs'
		return 0
	fi
	check "the programs of 1.7.0 compile" "$ROOT/test/dotnet-contract/build-guide.sh" "$folder" 1.7.0 || return 0
	give_to_postgres "$folder"
	export OUTBOX_DOTNET_GUIDE=$folder/build/bin
}

# For scripts/test: one build for all TAP files, with the caller's NuGet sources and cache. Without it they skip.
suite_dotnet() {
	local solution=$WORK/src/test/dotnet/All.slnx
	unset OUTBOX_DOTNET OUTBOX_DOTNET_PACKED OUTBOX_DOTNET_RELEASED OUTBOX_DOTNET_GUIDE
	if ! has_dotnet; then
		! command -v dotnet >/dev/null || go_on_without 'version 10 of the .NET SDK'
		return 0
	fi
	begin_suite dotnet
	if check "the C# compiles" "${DOTNET_BUILD[@]}" "$solution"; then
		check "dotnet format" "${DOTNET_SDK[@]}" format "$solution" --verify-no-changes --no-restore || true
		if tap_needs OUTBOX_DOTNET_PACKED &&
			check "the packed files install" "$WORK/src/test/dotnet-packed/install.sh" "$WORK/packed"; then
			give_to_postgres "$WORK/packed"
			export OUTBOX_DOTNET_PACKED=$WORK/packed
		fi
		! tap_needs OUTBOX_DOTNET_RELEASED || check_last_release
		! tap_needs OUTBOX_DOTNET_GUIDE || build_released_guide
		give_to_postgres "$WORK/src/examples/dotnet"
		export OUTBOX_DOTNET=$WORK/src/examples/dotnet/build/bin
	fi
	end_suite
}
