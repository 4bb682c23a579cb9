# shellcheck shell=bash
# Finds the programs and libraries that a run needs, and installs the missing ones. lib.sh sources this file.

MISSING=()
APT_UPDATED=0

# need PACKAGE COMMAND-OR-FILE...: remembers the package unless one of them exists.
need() {
	local package=$1 what
	shift
	for what in "$@"; do
		case $what in
			/*) compgen -G "$what" >/dev/null && return 0 ;;
			*) command -v "$what" >/dev/null && return 0 ;;
		esac
	done
	MISSING+=("$package")
}

# go_on_without WHAT: the tests that need it will skip. CI sets OUTBOX_TEST_STRICT, and ends here instead.
go_on_without() {
	[ "${OUTBOX_TEST_STRICT:-}" != 1 ] || die "OUTBOX_TEST_STRICT is set, and this run lacks $1"
	say "going on without $1"
}

# need_if_available PACKAGE COMMAND-OR-FILE...: the same for a package that only some releases of Debian have.
# A run can do without it.
OPTIONAL=()
need_if_available() {
	local count=${#MISSING[@]}
	need "$@"
	[ ${#MISSING[@]} -gt "$count" ] || return 0
	unset 'MISSING[-1]'
	if ! command -v apt-get >/dev/null || ! apt_update; then
		go_on_without "$1"
	elif [[ $(apt-cache "${APT_LISTS[@]}" policy "$1") =~ Candidate:\ [0-9] ]]; then
		OPTIONAL+=("$1")
	fi
}

# need_extension NAME FILE: Debian's postgresql-NN-NAME, which has that file below the server's folder.
# A server that is not Debian's could not use the package.
need_extension() {
	find_pg_major
	[[ -z $PG_CONFIG || $("$PG_CONFIG" --bindir) == /usr/lib/postgresql/* ]] || return 0
	need_if_available "postgresql-$PG_MAJOR-$1" "/usr/lib/postgresql/$PG_MAJOR/$2"
}

# Fetches the lists of packages. An ordinary user gets a copy in $WORK, which apt-cache reads with APT_LISTS.
APT_LISTS=()
apt_update() {
	[ "$APT_UPDATED" = 0 ] || return 0
	command -v apt-get >/dev/null || die "packages are missing, and there is no apt-get: ${MISSING[*]:-postgresql}"
	if [ "$EUID" != 0 ]; then
		mkdir -p "$WORK/lists/partial"
		APT_LISTS=(-o "Dir::State::Lists=$WORK/lists" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=)
	fi
	DEBIAN_FRONTEND=noninteractive quietly apt-get -q "${APT_LISTS[@]}" update || return
	APT_UPDATED=1
}

# install_as_root PACKAGE...: directly or with sudo. If that fails, it prints the command for root and returns 1.
install_as_root() {
	local command=("$ROOT/scripts/install-packages" "$@") log=$WORK/packages.log sudo=()
	command -v apt-get >/dev/null || die "packages are missing, and there is no apt-get: $*"
	[ "$EUID" = 0 ] || sudo=(sudo)
	if [ "$EUID" = 0 ] || command -v sudo >/dev/null; then
		say "installing${sudo:+ with sudo}: $*"
		# This stays in the terminal's session, where sudo asks for the password.
		! "${sudo[@]}" "${command[@]}" </dev/null >"$log" 2>&1 || return 0
		tail -n 60 "$log" >&2
	fi
	printf 'Packages are missing. To install them, run this as root:\n\n %s\n' "$(printf ' %q' "${command[@]}")" >&2
	return 1
}

# Installs what was found missing. The run ends if a package that it needs stays missing.
install_missing() {
	if [ ${#MISSING[@]} -gt 0 ]; then
		install_as_root "${MISSING[@]}" "${OPTIONAL[@]}" || exit 1
	elif [ ${#OPTIONAL[@]} -gt 0 ]; then
		install_as_root "${OPTIONAL[@]}" || go_on_without "${OPTIONAL[*]}"
	fi
	MISSING=()
	OPTIONAL=()
}

# The newest of Debian's servers that is installed, with or without its headers; or nothing.
installed_major() {
	find /usr/lib/postgresql -mindepth 3 -maxdepth 3 -path '*/bin/postgres' 2>/dev/null | cut -d/ -f5 | sort -n | tail -n 1 || true
}

# Sets PG_MAJOR to the version that the run will use: that of PG_CONFIG, an installed one, or Debian's default.
PG_MAJOR=
find_pg_major() {
	if find_pg_config; then
		PG_MAJOR=$("$PG_CONFIG" --version | sed 's/[^0-9]*\([0-9]*\).*/\1/')
	else
		PG_MAJOR=$(installed_major)
	fi
	[ -z "$PG_MAJOR" ] || return 0
	apt_update
	PG_MAJOR=$(apt-cache "${APT_LISTS[@]}" depends postgresql | sed -n 's/.*Depends: postgresql-\([0-9]\+\)$/\1/p') || true
	[ -n "$PG_MAJOR" ] || die 'apt-get knows no PostgreSQL'
}

# True if $1 is the pg_config of a server that extensions can be built for. Debian's
# postgresql-client-NN has pg_config and pgxs.mk, too, without the headers.
usable_pg_config() {
	command -v "$1" >/dev/null && [ -e "$("$1" --pgxs)" ] && [ -e "$("$1" --includedir-server)/postgres.h" ] && [ -x "$("$1" --bindir)/postgres" ]
}

find_pg_config() {
	local candidate
	if [ -n "$PG_CONFIG" ]; then
		usable_pg_config "$PG_CONFIG" || die "$PG_CONFIG: no server, or not its headers and PGXS"
		return 0
	fi
	candidate=/usr/lib/postgresql/$(installed_major)/bin/pg_config
	if usable_pg_config "$candidate"; then
		PG_CONFIG=$candidate
	elif candidate=$(command -v pg_config) && usable_pg_config "$candidate"; then
		PG_CONFIG=$candidate
	fi
	[ -n "$PG_CONFIG" ]
}

# What it takes to build and run the extension, and then the packages given as
# "PACKAGE COMMAND-OR-FILE...".
prepare_packages() {
	local line
	need make make
	need gcc gcc
	need libc6-dev /usr/include/stdio.h
	need libnats-dev /usr/include/nats/nats.h /usr/local/include/nats/nats.h
	need nats-server nats-server
	need libpq-dev /usr/include/postgresql/libpq-fe.h /usr/local/include/libpq-fe.h
	need libssl-dev /usr/include/openssl/ssl.h
	need zlib1g-dev /usr/include/zlib.h
	need libzstd-dev /usr/include/zstd.h
	need libcurl4-openssl-dev '/usr/include/*/curl/curl.h'
	need libncurses-dev /usr/include/curses.h
	need pkg-config pkg-config
	for line in "$@"; do
		# shellcheck disable=SC2086
		need $line
	done
	if ! find_pg_config; then
		find_pg_major
		need "postgresql-$PG_MAJOR" "/usr/lib/postgresql/$PG_MAJOR/bin/postgres"
		MISSING+=("postgresql-server-dev-$PG_MAJOR")
	fi
	install_missing
	[ -n "$PG_CONFIG" ] || find_pg_config || die 'PostgreSQL is installed, but pg_config does not find it'
	use_postgres "$("$PG_CONFIG" --bindir)"
	set_as_postgres
}

# Prints where apt gets Debian's packages, even if it has fetched no lists yet.
configured_mirror() {
	grep -m 1 '/debian/*$' <<<"$(apt-get indextargets --no-release-info --format "\$(REPO_URI)" 2>/dev/null)"
}

# find_nats VARIABLE FROM BELOW RELEASE WHAT: exports VARIABLE as the path of a nats-server whose version is
# at least FROM and less than BELOW. That is the system's if it fits, else that of a Debian release, unpacked and
# not installed. If there is none, the variable stays unset, the tests of WHAT skip, and the reason is printed.
find_nats() {
	local variable=$1 from=$2 below=$3 release=$4 what=$5 log=$WORK/apt.log mirror='' program kept
	[ -z "${!variable:-}" ] || return 0
	program=$(command -v nats-server)
	# A download serves for a day, so that a new release is soon tested.
	kept=$(cache_folder)/$release/nats-server
	if ! nats_fits "$program" "$from" "$below" && [ -n "$(find "$kept" -mtime -1 2>/dev/null)" ]; then
		program=$kept
	fi
	if ! nats_fits "$program" "$from" "$below"; then
		program=$WORK/$release/usr/sbin/nats-server
		if ! mirror=$(configured_mirror) ||
			! unpack_from_debian "$mirror" "$release" nats-server >"$log" 2>&1 ||
			! "$program" --version >>"$log" 2>&1 || ! nats_fits "$program" "$from" "$below"; then
			go_on_without "the nats-server of Debian $release, for the tests of $what${mirror:+: $(tail -n 1 "$log")}"
			return 0
		fi
		! install -D "$program" "$kept.$$" 2>/dev/null || mv "$kept.$$" "$kept"
	fi
	export "$variable=$program"
}

# nats_fits PROGRAM FROM BELOW
nats_fits() {
	local version
	version=$("$1" --version | sed 's/.*v//')
	dpkg --compare-versions "$version" ge "$2" 2>/dev/null && dpkg --compare-versions "$version" lt "$3"
}

# The nats-server that takes atomic batches.
find_newer_nats() { find_nats NEWER_NATS_SERVER 2.12 99 sid batches; }

# The nats-server whose replicated streams call a message a duplicate before they have stored it.
find_nats_2_10() { find_nats NATS_SERVER_2_10 2.10.14 2.11 trixie "nats-server 2.10"; }

# private_apt TYPE MIRROR RELEASE: apt-get with APT_OPTIONS has lists and a cache of its own, in $WORK/apt, of that one place.
APT_OPTIONS=()
private_apt() {
	local apt=$WORK/apt
	mkdir -p "$apt"/{lists/partial,cache/archives/partial,download} || return 1
	echo "$1 [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $2 $3 main" >"$apt/sources.list"
	APT_OPTIONS=(-q -o "Dir::State=$apt" -o "Dir::State::status=/dev/null" -o "Dir::Cache=$apt/cache"
		-o "Dir::Etc::sourcelist=$apt/sources.list" -o Dir::Etc::sourceparts=- -o Acquire::Check-Valid-Until=false
		-o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)")
	timeout 120 apt-get "${APT_OPTIONS[@]}" update
}

# unpack_from_debian MIRROR RELEASE PACKAGE: into $WORK/RELEASE.
unpack_from_debian() {
	local download=$WORK/apt/download/$2
	private_apt deb "$1" "$2" && mkdir -p "$download" &&
		(cd "$download" && timeout 120 apt-get "${APT_OPTIONS[@]}" download "$3") &&
		dpkg -x "$download/$3"_*.deb "$WORK/$2" && chmod -R a+rX "$WORK/$2"
}

# conda_create NAME PACKAGE...: provides packages of conda-forge in $WORK/conda/NAME. They are kept for a day.
conda_create() {
	local folder
	folder=$(cache_folder)/conda/$1-$(cksum <<<"${*:2}" | cut -d ' ' -f 1)
	mkdir -p "$WORK/conda" "${folder%/*}"
	if [ -z "$(find "$folder/complete" -mtime 0 2>/dev/null)" ]; then
		rm -rf "$folder"
		quietly env HOME="$WORK/conda" micromamba create -y -r "$WORK/conda/root" -p "$folder" \
			-c conda-forge --override-channels "${@:2}" && touch "$folder/complete" || return
	fi
	ln -sfn "$folder" "$WORK/conda/$1"
}

# find_conda_programs PROGRAM...: puts programs on the PATH that Debian lacks and conda-forge has, each in a package
# of its name. Without micromamba they stay missing, and their tests skip.
find_conda_programs() {
	local program missing=()
	for program in "$@"; do
		command -v "$program" >/dev/null || missing+=("$program")
	done
	[ ${#missing[@]} -gt 0 ] && command -v micromamba >/dev/null || return 0
	conda_create "${missing[0]}" "${missing[@]}" || go_on_without "${missing[*]}"
	PATH=$PATH:$WORK/conda/${missing[0]}/bin
}

# Exports NEWER_NODE_BIN as the folder of a Node.js that MikroORM runs on: the system's, or else conda-forge's.
# Without micromamba it can stay unset, and that test skips.
find_newer_node() {
	if dpkg --compare-versions "$(node --print process.versions.node)" ge 22.17; then
		NEWER_NODE_BIN=$(dirname "$(command -v node)")
	elif command -v micromamba >/dev/null && conda_create node nodejs=24; then
		NEWER_NODE_BIN=$WORK/conda/node/bin
	fi
	export NEWER_NODE_BIN
}
