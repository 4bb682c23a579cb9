# shellcheck shell=bash disable=SC2154,SC2034
# NATS as it runs in production: a cluster of three servers with TLS, whose streams have three replicas.

BROKER_PIDS=()
replicas=1
certificate=

# Clients of libnats and Node trust the certificate through their variables, and the relay through outbox.tls_ca_file.
make_certificate() {
	certificate=$BROKERS/certificate.pem
	quietly openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=localhost \
		-addext 'subjectAltName=DNS:localhost,IP:127.0.0.1' -keyout "$BROKERS/key.pem" -out "$certificate"
	export SSL_CERT_FILE=$certificate NODE_EXTRA_CA_CERTS=$certificate
}

# broker_config NUMBER: the servers also use TLS among themselves.
broker_config() {
	local port routes=''
	local tls="tls { cert_file: '$certificate', key_file: '$BROKERS/key.pem', ca_file: '$certificate' }"
	printf '%s\n' "server_name: n$1" "listen: 127.0.0.1:${ports[$1]}" "jetstream { store_dir: '$BROKERS/n$1' }" "$tls"
	for port in "${ports[@]:replicas}"; do
		routes+="'nats://127.0.0.1:$port', "
	done
	printf '%s\n' 'cluster {' 'name: bench' "listen: 127.0.0.1:${ports[replicas + $1]}" 'no_advertise: true' "routes: [${routes%, }]" "$tls" '}'
}

# From here on NATS_URL is the first of these servers, and streams have three replicas.
start_brokers() {
	local number port
	local -a ports=()
	replicas=3
	BROKERS=$(mktemp -d "$WORK/brokers.XXXXXX")
	chmod 755 "$BROKERS"
	while [ ${#ports[@]} -lt $((2 * replicas)) ]; do
		port=$(free_port)
		[[ " ${ports[*]} " == *" $port "* ]] || ports+=("$port")
	done
	make_certificate
	give_to_postgres "$BROKERS"
	for ((number = 0; number < replicas; number++)); do
		broker_config "$number" >"$BROKERS/n$number.conf"
		"${AS_POSTGRES[@]}" nats-server -c "$BROKERS/n$number.conf" -l "$BROKERS/n$number.log" </dev/null >/dev/null 2>&1 &
		BROKER_PIDS+=($!)
	done
	NATS_URL=tls://127.0.0.1:${ports[0]}
	export NATS_URL
	empty_stream OUTBOX 'outbox.>'
}

stop_brokers() {
	[ ${#BROKER_PIDS[@]} -gt 0 ] || return 0
	kill -KILL "${BROKER_PIDS[@]}" 2>/dev/null || true
	wait "${BROKER_PIDS[@]}" 2>/dev/null || true
	BROKER_PIDS=()
	rm -rf "$BROKERS"
}

# The microseconds of CPU that each server has used, on one line.
brokers_cpu_us() {
	local pid
	for pid in "${BROKER_PIDS[@]}"; do
		printf '%s ' "$(cpu_us "$pid")"
	done
}

# leader_of STREAM: prints the server's name as soon as all replicas are current.
leader_of() {
	local end=$((SECONDS + 20))
	until "$natstool" leader "$1" $((replicas - 1)) 2>/dev/null; do
		[ "$SECONDS" -lt "$end" ] || return 1
		sleep 0.05
	done
}

# empty_stream NAME SUBJECT [OPTION...]: a new cluster refuses until it has elected its leader.
empty_stream() {
	local end=$((SECONDS + 60)) answer
	"$natstool" delete "$1" >/dev/null 2>&1 || true
	until answer=$("$natstool" create "$@" --replicas "$replicas" 2>&1); do
		[ "$SECONDS" -lt "$end" ] || die "could not create stream $1: $answer"
		sleep 0.2
	done
	[ "$replicas" = 1 ] || leader_of "$1" >/dev/null || die "stream $1 has no leader"
}

# The same, with a leader that is not the clients' server. Two of three streams in a cluster are like that, and the
# additional hop costs enough to spoil a comparison in which only one side has it.
empty_stream_elsewhere() {
	empty_stream "$@"
	while [ "$replicas" != 1 ] && [ "$(leader_of "$1")" = n0 ]; do
		empty_stream "$@"
	done
}
