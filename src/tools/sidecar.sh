#!/bin/bash
#
# outbox-sidecar: runs a private PostgreSQL whose bridge publishes the events of another database.
# docs/man/outbox-sidecar.1 is its manual. make fills in the version.
#
# The data directory holds:
#
#   sidecar.conf     our settings, written at each start; it also marks the directory as ours
#   config.conf      the file of --config, if PostgreSQL would misread it as it is
#   passwd           an entry for a user that the system does not know
#   cluster/         PostgreSQL's own data directory
#   cluster.new/     the same while initdb runs, so that a half-made cluster is never started
#   pgpass           the source's password
#   nats-login       the login for NATS
#   .s.PGSQL.5432    the socket, which asks for no password because only the owner can enter the directory
#
# No message quotes --source or --nats, and no other program gets a password as an argument.

set -euo pipefail
umask 077

version=@VERSION@
self=$(realpath -- "${BASH_SOURCE[0]}")

usage() {
	cat <<-'TEXT'
		outbox-sidecar publishes the events of a managed PostgreSQL database to NATS.
		Run outbox-source.sql in that database (the source) first.

		Usage:
		  outbox-sidecar --source URL --nats URL --data DIR [--keep TIME] [--config FILE]
		  outbox-sidecar --data DIR --check

		Options and their environment variables:
		  --source URL    OUTBOX_SOURCE   the source's URL or libpq connection string
		  --nats URL      OUTBOX_NATS     the NATS servers, separated by commas
		  --data DIR      OUTBOX_DATA     the sidecar's data directory; created if missing
		  --keep TIME     OUTBOX_KEEP     how long the source keeps events; default "3 days"
		  --config FILE   OUTBOX_CONFIG   settings as in postgresql.conf, except where it listens
		  --check                         print a running sidecar's health; exit with 1 if not ready
		  --help                          show this help
		  --version                       show the version

		To connect to a running sidecar, give psql or outbox-top "-h DIR -U postgres".
	TEXT
}

die() {
	printf 'outbox-sidecar: %s\n' "$1" >&2
	exit "${2:-1}"
}

refuse() { die "$1"$'\nTry "outbox-sidecar --help".' 2; }

# ------------------------------------------------------------------ options

# Options become their environment variables, which hand_over passes on.
read_options() {
	local name
	while [ $# -gt 0 ]; do
		name=${1%%=*}
		case $1 in
			-h | --help) usage && exit ;;
			--version) echo "outbox-sidecar $version" && exit ;;
			--check) check=yes ;;
			--source=* | --nats=* | --data=* | --keep=* | --config=*) set_option "$name" "${1#*=}" ;;
			--source | --nats | --data | --keep | --config)
				[ $# -gt 1 ] || refuse "$name needs a value"
				set_option "$name" "$2"
				shift
				;;
			--*) refuse "unknown option ${name%%[[:space:]]*}" ;;
			*) refuse 'found a value with no option before it; quote values that contain spaces' ;;
		esac
		shift
	done
}

set_option() {
	local LC_ALL=C name=${1#--}
	export "OUTBOX_${name^^}=$2"
}

# A container's secret often ends with LF, and a line of an environment file from Windows with CR.
trim_variables() {
	local LC_ALL=C name
	for name in OUTBOX_SOURCE OUTBOX_NATS OUTBOX_KEEP "${!PG@}"; do
		while [[ ${!name:-} == *[$'\n\r'] ]]; do
			printf -v "$name" '%s' "${!name%?}"
		done
	done
}

# absolute VARIABLE PATH [OPTION of realpath]: also for a path that ends with a line break, which $(...) would drop.
absolute() { IFS= read -r -d '' "$1" < <(realpath -mz "${@:3}" -- "$2"); }

read_paths() {
	local LC_ALL=C
	[ -n "${OUTBOX_DATA:-}" ] || refuse '--data is missing'
	absolute data "$OUTBOX_DATA"
	# libpq splits a socket's path at commas, and PostgreSQL writes it into a file of lines.
	[[ $data != *[,$'\n\r']* ]] || refuse 'the path of --data cannot contain a comma or a line break'
	[ ${#data} -le 93 ] || refuse "the path of --data is too long for a socket: it has ${#data} bytes, and the limit is 93"
	# Kubernetes replaces a file by turning a link, so links stay in this path.
	[ -z "${OUTBOX_CONFIG:-}" ] || absolute config "$OUTBOX_CONFIG" -s
	export OUTBOX_DATA=$data OUTBOX_CONFIG=$config
}

# ---------------------------------------------------------------- passwords

# percent_decode VARIABLE TEXT: a percent sign without two hexadecimal digits stays as it is.
percent_decode() {
	local LC_ALL=C rest=$2 decoded='' byte
	while [[ $rest =~ ^(.*)%([[:xdigit:]]{2})(.*)$ ]]; do
		[ "${BASH_REMATCH[2]}" != 00 ] || refuse 'a URL cannot contain %00'
		printf -v byte '%b' "\\x${BASH_REMATCH[2]}"
		decoded=$byte${BASH_REMATCH[3]}$decoded
		rest=${BASH_REMATCH[1]}
	done
	printf -v "$1" '%s' "$rest$decoded"
}

refuse_key_password() {
	[ "$1" != sslpassword ] || refuse '--source cannot contain sslpassword; put it into a libpq service file'
}

split_source_url() {
	local rest=${1#*://} login query='' parameter key separator='?'
	conninfo=${1%%://*}://
	if [[ ${rest%%/*} == *@* ]]; then
		login=${rest%%@*}
		rest=${rest#*@}
		conninfo+=${login%%:*}@
		[[ $login != *:* ]] || percent_decode password "${login#*:}"
	fi
	# libpq would take a part of such a password for the host or the database, and show it in errors.
	[[ $rest != *@* ]] || refuse 'in the login and the parameters of --source, write "@" as %40 and "/" as %2F'
	conninfo+=${rest%%\?*}
	[[ $rest != *\?* ]] || query=${rest#*\?}\&
	while [ -n "$query" ]; do
		parameter=${query%%&*}
		query=${query#*&}
		[ -n "$parameter" ] || continue
		[[ $parameter == *=* ]] || refuse 'a parameter of --source has no value; in a value, write "&" as %26'
		percent_decode key "${parameter%%=*}"
		refuse_key_password "$key"
		if [ "$key" = password ]; then
			percent_decode password "${parameter#*=}"
		else
			conninfo+=$separator$parameter
			separator='&'
		fi
	done
}

# The grammar is that of conninfo_parse() in libpq.
split_source_keywords() {
	local rest=$1 key value
	local quoted="'([^'\\]|\\\\.)*'" bare="([^'\\[:space:]]|\\\\.)([^\\[:space:]]|\\\\.)*"
	while [[ $rest =~ ^[[:space:]]*([a-z_]+)[[:space:]]*=[[:space:]]*($quoted|$bare|$) ]]; do
		key=${BASH_REMATCH[1]} value=${BASH_REMATCH[2]} rest=${rest:${#BASH_REMATCH[0]}}
		refuse_key_password "$key"
		if [ "$key" = password ]; then
			[[ $value != \'* ]] || value=${value:1:-1}
			password=
			while [[ $value == *\\* ]]; do
				password+=${value%%\\*}
				value=${value#*\\}
				password+=${value:0:1}
				value=${value:1}
			done
			password+=$value
		else
			conninfo+="${conninfo:+ }$key=$value"
		fi
	done
	[[ $rest != *[![:space:]]* && -n $conninfo ]] ||
		refuse '--source must be a URL (postgresql://user@host/database) or a list of keyword=value pairs'
}

# Sets $password, and $conninfo to the rest.
split_source() {
	local LC_ALL=C
	conninfo='' password=''
	case $1 in
		'') refuse '--source is missing' ;;
		postgresql://* | postgres://*) split_source_url "$1" ;;
		*) split_source_keywords "$1" ;;
	esac
	[[ $password != *[$'\n\r']* ]] || refuse 'the password in --source cannot contain a line break; set PGPASSWORD instead'
}

# Sets $nats_login, and $nats_urls to the rest.
split_nats() {
	local LC_ALL=C rest=$1, url login='' user
	local pattern='^ *(nats://|tls://)(([^[:space:]]*)@)?([^@[:space:][:cntrl:]]+) *$'
	[ -n "$1" ] || refuse '--nats is missing'
	[[ ! $1 =~ \;(nats|tls):// && ${1##*@} != *\;* ]] || refuse 'separate the URLs of --nats with commas, not semicolons'
	nats_urls=
	while [ -n "$rest" ]; do
		url=${rest%%,*}
		rest=${rest#*,}
		[[ $url =~ $pattern ]] ||
			refuse 'each URL of --nats must begin with nats:// or tls://; in a login, write "," as %2C and a space as %20'
		[[ -z $nats_urls || ${BASH_REMATCH[3]} == "$login" ]] || refuse 'all URLs of --nats must have the same login'
		login=${BASH_REMATCH[3]}
		nats_urls+=${nats_urls:+,}${BASH_REMATCH[1]}${BASH_REMATCH[4]}
	done
	percent_decode user "${login%%:*}"
	percent_decode nats_login "$login"
	[[ $user != *:* && $nats_login != *[$'\n\r']* ]] ||
		refuse 'the login in --nats cannot contain a line break, and its user name or token cannot contain a colon'
}

# ------------------------------------------------------------ the directory

is_ours() { [ -f "$data/sidecar.conf" ]; }

# A new file system has lost+found.
is_empty() { [ -z "$(find "$data" -mindepth 1 -maxdepth 1 ! -name lost+found -print -quit)" ]; }

claim_directory() {
	(umask 022 && mkdir -p -- "$data") || die "cannot create the directory $data"
	[[ -r $data && -w $data && -x $data ]] || die "cannot use $data; run this as its owner, or as root"
	is_ours || is_empty || die "$data is not empty and is not a sidecar's directory; choose a new or empty one"
	if [ "$EUID" = 0 ] && [ -O "$data" ]; then
		is_empty || die "$data belongs to root, and PostgreSQL does not run as root; change its owner with chown -R postgres"
		chown postgres: -- "$data" || die "cannot make postgres the owner of $data; chown it to a user other than root"
	fi
}

# Starts this script again without arguments, which every user of the machine can read. Root becomes the directory's owner.
hand_over() {
	local owner user group
	[ "$EUID" = 0 ] || exec "$BASH" "$self"
	owner=$(stat -c %u -- "$data")
	IFS=: read -r user _ _ group _ HOME _ < <(getent passwd "$owner") ||
		exec setpriv --reuid="$owner" --regid="$owner" --clear-groups "$BASH" "$self"
	export HOME USER=$user LOGNAME=$user
	exec setpriv --reuid="$user" --regid="$group" --init-groups "$BASH" "$self"
}

# A container may run as any number, but initdb and single-user mode insist on a name.
name_user() {
	! getent passwd "$EUID" >/dev/null || return 0
	echo "postgres:x:$EUID:$(id -g)::/:/bin/false" >"$data/passwd"
	named=(env "LD_PRELOAD=libnss_wrapper.so ${LD_PRELOAD:-}" "NSS_WRAPPER_PASSWD=$data/passwd" NSS_WRAPPER_GROUP=/etc/group)
	"${named[@]}" id -un &>/dev/null || die "user $EUID is not in /etc/passwd; add it, or install the package libnss-wrapper"
}

# PostgreSQL inherits the lock. After a kill of this script, the wait lets its server finish the shutdown.
lock_directory() {
	exec 9<"$data"
	flock --wait 3 9 || die "another sidecar is running in $data; give each sidecar its own directory"
	chmod 700 -- "$data" || die "cannot make $data private; run this as its owner, or set --data to a new subdirectory"
	# Kubernetes' fsGroup opens a volume to a group at each mount, and PostgreSQL refuses such a cluster.
	[ ! -e "$data/cluster" ] || chmod 700 -- "$data/cluster"
	# The lock shows that no server runs. After a kill, PostgreSQL would take any process with its old id for one.
	rm -f -- "$data/cluster/postmaster.pid" "$data/.s.PGSQL.5432.lock"
}

# make install puts this script beside the server. Debian's packages do not: there the cluster's version
# decides, or else the newest server that has the extension.
find_server() {
	local library major=''
	[ ! -r "$data/cluster/PG_VERSION" ] || major=$(<"$data/cluster/PG_VERSION")
	bin=${self%/*}
	[ ! -x "$bin/postgres" ] || return 0
	bin=
	for library in /usr/lib/postgresql/*/lib/outbox.so "/usr/lib/postgresql/$major/lib/outbox.so"; do
		[ ! -e "$library" ] || bin=${library%/lib/outbox.so}/bin
	done
	[ -x "$bin/postgres" ] || die 'found no PostgreSQL with the extension; install the package postgresql-NN-outbox'
}

# setting NAME VALUE: a line of postgresql.conf.
setting() {
	local value=${2//\\/\\\\}
	value=${value//\'/\'\'}
	printf "%s = '%s'\n" "$1" "${value//$'\n'/\\n}"
}

# PostgreSQL takes a byte order mark or a no-break space for a part of a name, and a lone CR for a blank.
clean_config() {
	local reader=(cat) blank=$'\xef\xbb\xbf|\xc2\xa0|\xe2\x80\x8b'
	[[ $(od -An -N2 -tx1 -- "$config") != @( ff fe| fe ff) ]] || reader=(iconv -f UTF-16 -t UTF-8)
	"${reader[@]}" <"$config" | LC_ALL=C sed -E 's/\r(.)/\n\1/g' | LC_ALL=C sed -E ":a; s/^([^'#]*)($blank)/\\1 /; ta"
}

# A clean file is included where it is, because it may include others by relative paths.
write_settings() {
	local included=$config
	if [ -n "$config" ] && ! clean_config | cmp -s - "$config"; then
		included=$data/config.conf
		clean_config >"$included" || return
	elif [ -n "$config" ] && LC_ALL=C grep -qi '^[[:space:]]*include' -- "$config"; then
		# Those paths begin at the target of a link.
		absolute included "$config"
	fi
	{
		echo '# outbox-sidecar writes this file at each start. Give your own settings with --config.'
		setting shared_preload_libraries outbox
		setting log_checkpoints off
		# Each of the source's queues takes a worker, and it may have 32.
		setting max_worker_processes 48
		[ -z "$config" ] || setting include "$included"
	} >"$data/sidecar.conf"
}

write_files() {
	local escaped=${password//\\/\\\\}
	: >>"$data/sidecar.conf"
	write_settings || die "cannot read the settings in $config"
	rm -f -- "$data/pgpass" "$data/nats-login"
	# On the command line, these settings win over every file.
	server=("$bin/postgres" -D "$data/cluster" -c listen_addresses= -c port=5432 -c unix_socket_permissions=0700
		-c "unix_socket_directories=\"${data//\"/\"\"}\"" -c "outbox.nats_url=$nats_urls")
	if [ -n "$password" ]; then
		printf '*:*:*:*:%s\n' "${escaped//:/\\:}" >"$data/pgpass"
		export PGPASSFILE=$data/pgpass
		unset PGPASSWORD
	fi
	if [ -n "$nats_login" ]; then
		printf '%s\n' "$nats_login" >"$data/nats-login"
		server+=(-c "outbox.login_file=$data/nats-login")
	fi
}

# ---------------------------------------------------------------- processes

# supervise SIGNAL COMMAND...: runs the command and returns its exit status. SIGNAL stops it, also if this script is killed.
supervise() {
	local status child
	stop_signal=$1
	setpriv --pdeathsig "$1" "${@:2}" <&0 &
	child=$!
	while true; do
		status=0 interrupted=
		wait "$child" || status=$?
		[ -n "$interrupted" ] || return "$status"
	done
}

# The signal is repeated, because a program that is just starting may still ignore it.
stop() {
	local pid status=0
	trap '' TERM INT HUP
	for pid in $(jobs -pr); do
		while kill -s "$stop_signal" "$pid" 2>/dev/null; do sleep 0.1; done
		[ -z "$serving" ] || wait "$pid" || status=$?
	done
	exit "$status"
}

reload() {
	interrupted=yes
	[ -z "$serving" ] || { write_settings && "$bin/pg_ctl" reload --silent -D "$data/cluster"; } || true
}

create_cluster() {
	rm -rf -- "$data/cluster.new"
	supervise TERM "${named[@]}" "$bin/initdb" -D "$data/cluster.new" -U postgres --auth-local=trust --auth-host=reject \
		--encoding=UTF8 --locale=C --data-checksums >/dev/null || die 'could not create the cluster'
	# Single-user mode would go on with the OIDs of built-in objects, and pg_dump and pg_upgrade would leave the extension out.
	supervise TERM "$bin/pg_resetwal" --next-oid=16384 -D "$data/cluster.new" >/dev/null || die 'could not create the cluster'
	mv -T -- "$data/cluster.new" "$data/cluster"
	sync -- "$data"
}

# A cluster that pg_upgrade has filled lacks this line, too.
include_settings() {
	local line="include = '../sidecar.conf'"
	grep -qxF "$line" "$data/cluster/postgresql.conf" || printf '\n%s\n' "$line" >>"$data/cluster/postgresql.conf"
}

# Single-user mode has no workers, so none can take the new password to the source of the last start.
# The values travel as settings, and so never become SQL.
# Nothing reads the log's indexes on given ids, and each event of a source would add an entry. The extension's update
# leaves them, because it must not lock the log.
set_up_bridge() {
	supervise TERM "${named[@]}" "${server[0]}" --single "${server[@]:1}" -c exit_on_error=on -c log_min_error_statement=panic \
		-c "sidecar.source=$conninfo" -c "sidecar.keep=$keep" postgres >/dev/null <<-'SQL' ||
		CREATE EXTENSION IF NOT EXISTS outbox
		ALTER EXTENSION outbox UPDATE
		DO 'BEGIN FOR i IN 0..7 LOOP EXECUTE format(''DROP INDEX IF EXISTS outbox.log_%s_event'', i); END LOOP; END'
		SELECT outbox.bridge(current_setting('sidecar.source'), keep => current_setting('sidecar.keep')::interval)
	SQL
		die 'could not set up the bridge'
}

# The variables of libpq are meant for the source.
check_health() {
	local rows
	rows=$(env -i PGCONNECT_TIMEOUT=10 PGOPTIONS='-c statement_timeout=20s' "$bin/psql" -XAtwq -h "$data" -p 5432 -U postgres \
		-c "SELECT 'starting: the source has not answered yet' FROM outbox.bridge_status WHERE state = 'starting'" \
		-c "SELECT concat_ws(': ', verdict, reason, detail) || coalesce(E'\\n  ' || remedy, '') FROM outbox.health()") ||
		die "no sidecar answers in $data; check --data, and run this as its owner or as root"
	printf '%s\n' "$rows"
	# Another sidecar would not free a blocked aggregate. All other critical findings come before that one.
	[[ $rows == ok* || $rows == warning* || $rows == 'critical: aggregates_blocked:'* ]]
}

# ---------------------------------------------------------------------- run

check='' data='' config='' nats_login='' serving='' stop_signal=TERM named=()
trap stop TERM INT
trap reload HUP

read_options "$@"
trim_variables
read_paths
find_server
if [ -n "$check" ]; then
	check_health
	exit
fi
split_source "${OUTBOX_SOURCE:-}"
split_nats "${OUTBOX_NATS:-}"
# PostgreSQL would take a bare number as seconds.
[[ ! ${OUTBOX_KEEP:-} =~ ^[0-9.]*[1-9][0-9.]*$ ]] || refuse '--keep needs a unit, as in "3 days"'
[[ -z $config || -r $config && ! -d $config ]] || die "cannot read the settings in $config as user $(id -un)"
# The next user may have no right to the current directory.
cd /
claim_directory
[[ $# = 0 && $EUID != 0 ]] || hand_over

keep=${OUTBOX_KEEP:-3 days}
unset OUTBOX_SOURCE OUTBOX_NATS
lock_directory
write_files
name_user
[ -e "$data/cluster" ] || create_cluster
include_settings
set_up_bridge
# To PostgreSQL, SIGTERM means to wait for all clients. SIGINT ends their sessions and shuts down cleanly.
serving=yes
supervise INT "${server[@]}" </dev/null
