# shellcheck shell=bash
# What scripts/demo, scripts/test and bench/run share: packages, a build in a
# copy of the checkout, private servers, and cleaning up whatever happens.
#
# The caller sets -euo pipefail, calls make_work_folder first, and may define a
# function at_exit. All that is started here is ended by its process id, and
# all files are in $WORK, which is removed at the end unless KEEP=1.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
WORK=
KEEP=${KEEP:-0}
PG_CONFIG=${PG_CONFIG:-}
PG_BIN=
PG_DATA=
PG_PORT=
NATS_PID=
NATS_PORT=
CHILD=
declare -gA BESIDE=()

# nats-server lives in /usr/sbin.
PATH=$PATH:/usr/sbin:/sbin
# The variables of libpq and of the sidecar would lead a client to the user's own servers.
# shellcheck disable=SC2046
unset $(compgen -e -X '!PG[A-Z]*' | grep -vx PGCTLTIMEOUT) OUTBOX_{SOURCE,NATS,DATA,CONFIG,KEEP} NATS_URL LC_ALL MAKEFLAGS
export LANG=C.UTF-8
# These would send "make install" to another place than the private copy of PostgreSQL.
unset DESTDIR LINK_PREFIX

# shellcheck source=scripts/lib/packages.sh
. "$ROOT/scripts/lib/packages.sh"
# shellcheck source=scripts/lib/private_postgres.sh
. "$ROOT/scripts/lib/private_postgres.sh"

# ----------------------------------------------------------------- output

if [ -t 1 ] && [ -z "${NO_COLOR:-}" ]; then
	BOLD=$'\e[1m' RED=$'\e[31m' GREEN=$'\e[32m' PLAIN=$'\e[0m'
else
	BOLD='' RED='' GREEN='' PLAIN=''
fi

say() { printf '%s\n' "$*"; }
title() { printf '\n%s%s%s\n' "$BOLD" "$*" "$PLAIN"; }

die() {
	printf '%s: %s\n' "$(basename "$0")" "$*" >&2
	exit 1
}

# Runs a command quietly; shows its output if it fails.
quietly() {
	local log status=0
	log=$(mktemp "${WORK:-${TMPDIR:-/tmp}}/quiet.XXXXXX")
	run_child "$@" >"$log" 2>&1 || status=$?
	[ "$status" = 0 ] || { printf '%s\n' "failed: $*" >&2; tail -n 60 "$log" >&2; }
	rm -f "$log"
	return "$status"
}

# -------------------------------------------------------------- processes

# Runs a program in a process group of its own and waits for it. Unlike a plain
# call, a signal to this script interrupts the wait, and clean_up ends the group.
run_child() {
	local status=0
	setsid "$@" <"${STDIN:-/dev/null}" &
	CHILD=$!
	wait "$CHILD" || status=$?
	CHILD=
	return "$status"
}

# start_beside NAME COMMAND...: starts a program in the same way, and doesn't wait.
start_beside() {
	setsid "${@:2}" </dev/null &
	BESIDE[$1]=$!
}

# wait_beside NAME: waits for that program, unless this was done before, and returns its exit code.
wait_beside() {
	local status=0
	[ -z "${BESIDE[$1]:-}" ] || wait "${BESIDE[$1]}" || status=$?
	BESIDE[$1]=
	return "$status"
}

# Tests take their own servers down when they get SIGTERM: give them time.
end_child() {
	local i
	[ -n "$1" ] || return 0
	# The number of a child that ended long ago may be another program's now.
	[ ! -e "/proc/$1" ] || grep -qsx "PPid:.$$" "/proc/$1/status" || return 0
	kill -TERM -- "-$1" 2>/dev/null || return 0
	for ((i = 0; i < 300; i++)); do
		kill -0 -- "-$1" 2>/dev/null || return 0
		sleep 0.1
	done
	kill -KILL -- "-$1" 2>/dev/null || true
}

# Words to put in front of a command so that it runs as postgres, as neither the
# server nor its tests run as root. setpriv becomes the command: $! is its pid.
# An ordinary user runs the command as themselves, but without the files of their home.
AS_POSTGRES=()
SERVER_USER=${OUTBOX_SERVER_USER:-postgres}
set_as_postgres() {
	AS_POSTGRES=(env "HOME=$WORK")
	[ "$EUID" = 0 ] || return 0
	id "$SERVER_USER" >/dev/null || die 'PostgreSQL does not run as root. Name another user in OUTBOX_SERVER_USER.'
	AS_POSTGRES=(setpriv --reuid="$SERVER_USER" --regid="$(id -g "$SERVER_USER")" --init-groups
		env "HOME=$WORK" "USER=$SERVER_USER" "LOGNAME=$SERVER_USER")
}

give_to_postgres() { [ "$EUID" != 0 ] || chown -R "$SERVER_USER:" "$@"; }

clean_up() {
	local status=$? pid
	trap '' INT TERM HUP
	set +e
	end_child "$CHILD"
	for pid in "${BESIDE[@]}"; do end_child "$pid"; done
	if [ "$KEEP" != 1 ]; then
		if declare -F at_exit >/dev/null; then at_exit; fi
		stop_postgres
		stop_nats
		cd /
		# Some tests take away their own right to a folder.
		[[ -z $WORK || $EUID = 0 ]] || chmod -R u+rwX "$WORK"
		[ -z "$WORK" ] || rm -rf "$WORK"
	fi
	exit "$status"
}

# The folder of this run; servers and tests, which are not root, can use it.
make_work_folder() {
	trap clean_up EXIT
	trap 'exit 130' INT
	trap 'exit 143' TERM
	trap 'exit 129' HUP
	umask 022
	WORK=$(mktemp -d "${TMPDIR:-/tmp}/outbox-$1.XXXXXX")
	WORK=$(realpath "$WORK")
	[[ $WORK != *[[:space:]]* ]] || die "make cannot build in \"$WORK\". Set TMPDIR to a path without spaces."
	chmod 755 "$WORK"
}

# ------------------------------------------------------------------ build

# Prints the folder for what is kept between runs.
cache_folder() {
	if [ "$EUID" = 0 ]; then
		say /var/cache/outbox
	else
		say "${XDG_CACHE_HOME:-$HOME/.cache}/outbox"
	fi
}

# Copies the checkout: objects of other builds don't get in the way, and the
# servers' user can read the copy wherever the checkout is.
copy_checkout() {
	mkdir "$WORK/src"
	tar -C "$ROOT" --exclude=./.git --exclude=./tmp_check --exclude=./log --exclude='build' \
		--exclude='*.[oad]' --exclude='*.bc' --exclude='*.so' -cf - . | tar -C "$WORK/src" --no-same-owner -xf -
	chmod -R a+rX "$WORK/src"
}

# install_extension [VARIABLE...]: builds a copy of the checkout, and installs it into a private copy of PostgreSQL.
install_extension() {
	use_private_postgres
	copy_checkout
	say "building, which takes about a minute"
	quietly make -C "$WORK/src" -j"$(nproc)" PG_CONFIG="$PG_CONFIG" "$@"
	quietly make -C "$WORK/src" PG_CONFIG="$PG_CONFIG" LINK_PREFIX= "$@" install
}

# build_releases VERSION...: for the tests of updates and the twin. OUTBOX_RELEASES gets a folder for each release, with
# its files from the history, its install script and its kit. Only these versions are compiled.
# Without the history, as in a source archive, the variable stays unset and those tests skip.
build_releases() {
	local version commit folder targets
	[ -z "${OUTBOX_RELEASES:-}" ] || return 0
	while read -r version commit; do
		if ! git -C "$ROOT" cat-file -e "$commit" 2>/dev/null; then
			go_on_without "the commit of release $version in the history, for the tests of updates and the twin"
			return 0
		fi
		folder=$WORK/releases/$version
		mkdir -p "$folder"
		git -C "$ROOT" archive "$commit" | tar -C "$folder" --no-same-owner -xf -
		targets=("sql/outbox--$version.sql")
		[ ! -d "$folder/sql/source" ] || targets+=(outbox-source.sql outbox-sidecar)
		[[ " $* " != *" $version "* ]] || targets+=(outbox.so outbox-replay)
		quietly make -C "$folder" -j"$(nproc)" PG_CONFIG="$PG_CONFIG" with_llvm=no COPT='-O0 -g0' "${targets[@]}" ||
			return 1
	done <"$ROOT/sql/update/RELEASED"
	chmod -R a+rX "$WORK/releases"
	export OUTBOX_RELEASES=$WORK/releases
}

# ---------------------------------------------------------------- servers

free_port() {
	local port
	while true; do
		port=$((20000 + RANDOM % 12000))
		if ! (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then
			printf '%s' "$port"
			return 0
		fi
	done
}

# start_postgres [LINE_OF_POSTGRESQL_CONF...]: a new cluster in $WORK/pg.
start_postgres() {
	PG_DATA=$WORK/pg
	PG_PORT=$(free_port)
	install -d -m 700 "$PG_DATA"
	give_to_postgres "$PG_DATA"
	quietly "${AS_POSTGRES[@]}" "$PG_BIN/initdb" -D "$PG_DATA" -U postgres -A trust --locale=C --encoding=UTF8 --no-sync
	{
		printf '%s\n' "listen_addresses = '127.0.0.1'" "port = $PG_PORT" "unix_socket_directories = '$PG_DATA'" \
			"shared_preload_libraries = 'outbox'" "$@"
	} >>"$PG_DATA/postgresql.conf"
	quietly "${AS_POSTGRES[@]}" "$PG_BIN/pg_ctl" -D "$PG_DATA" -l "$PG_DATA/server.log" -w start ||
		{ tail -n 20 "$PG_DATA/server.log" >&2; die 'could not start PostgreSQL'; }
	export PGHOST=$PG_DATA PGPORT=$PG_PORT PGUSER=postgres PGDATABASE=postgres
}

# By its process id, from the first line of postmaster.pid.
stop_postgres() {
	local pid i
	[ -n "$PG_DATA" ] && [ -s "$PG_DATA/postmaster.pid" ] || return 0
	read -r pid <"$PG_DATA/postmaster.pid"
	kill -INT "$pid" 2>/dev/null
	for ((i = 0; i < 300; i++)); do
		kill -0 "$pid" 2>/dev/null || return 0
		sleep 0.1
	done
	kill -QUIT "$pid" 2>/dev/null
}

# A nats-server with JetStream in $WORK/nats, ready for clients. Its port stays
# the same when it is started again.
start_nats() {
	local attempt i
	if [ ! -d "$WORK/nats" ]; then
		mkdir "$WORK/nats"
		give_to_postgres "$WORK/nats"
	fi
	for ((attempt = 0; attempt < 5; attempt++)); do
		NATS_PORT=${NATS_PORT:-$(free_port)}
		NATS_COMMAND=("${AS_POSTGRES[@]}" "$(command -v nats-server)" -a 127.0.0.1 -p "$NATS_PORT" -js
			-sd "$WORK/nats/store" -l "$WORK/nats/server.log")
		setsid "${NATS_COMMAND[@]}" </dev/null >/dev/null 2>&1 &
		NATS_PID=$!
		disown "$NATS_PID"
		for ((i = 0; i < 100; i++)); do
			kill -0 "$NATS_PID" 2>/dev/null || break
			if (: <"/dev/tcp/127.0.0.1/$NATS_PORT") 2>/dev/null; then
				export NATS_URL=nats://127.0.0.1:$NATS_PORT
				return 0
			fi
			sleep 0.1
		done
		stop_nats
		NATS_PORT=
	done
	tail -n 20 "$WORK/nats/server.log" >&2
	die 'could not start nats-server'
}

stop_nats() {
	local i
	[ -n "$NATS_PID" ] || return 0
	kill -TERM "$NATS_PID" 2>/dev/null
	for ((i = 0; i < 100; i++)); do
		kill -0 "$NATS_PID" 2>/dev/null || { NATS_PID=; return 0; }
		sleep 0.1
	done
	kill -KILL "$NATS_PID" 2>/dev/null
	NATS_PID=
}

# Unaligned, tuples only; stops at the first error.
sql() { psql -XqAt -v ON_ERROR_STOP=1 "$@"; }

# wait_for SECONDS QUERY: polls until the query yields t.
wait_for() {
	local end=$((SECONDS + $1))
	until [ "$(sql -c "$2")" = t ]; do
		[ "$SECONDS" -lt "$end" ] || return 1
		sleep 0.1
	done
}
