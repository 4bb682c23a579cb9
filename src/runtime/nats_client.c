/*
 * nats_client.c
 *	  What the workers that talk to NATS have in common: the settings of their
 *	  connection, and its end when the process exits.
 */
#include "postgres.h"

#include "storage/ipc.h"
#include "storage/pmsignal.h"

#include "broker/signals.h"
#include "runtime/clock.h"
#include "runtime/nats_client.h"
#include "runtime/settings.h"
#include "runtime/worker.h"
#include "wire/route.h"

#define EXIT_GRACE_MS 2500
#define DUPLICATE_WINDOW_MS (2 * 60 * 1000)

/* The strings belong to the settings, so the result is valid until the next reload. */
BrokerConfig
outbox_nats_config(const char *client_name)
{
	return (BrokerConfig) {
		.url = outbox_nats_url,
		.credentials_file = outbox_credentials_file,
		.login_file = outbox_login_file,
		.nkey_seed_file = outbox_nkey_seed_file,
		.tls_ca_file = outbox_tls_ca_file,
		.tls_cert_file = outbox_tls_cert_file,
		.tls_key_file = outbox_tls_key_file,
		.tls_handshake_first = outbox_tls_handshake_first,
		.jetstream_domain = outbox_jetstream_domain,
		.jetstream_api_prefix = outbox_jetstream_api_prefix,
		.client_name = client_name,
		.inbox_prefix = outbox_inbox_prefix,
		.stream = outbox_stream,
		.stream_config = outbox_stream_config,
		.stream_create = outbox_stream_create,
		.duplicate_window_ms = DUPLICATE_WINDOW_MS,
		.ack_timeout_ms = outbox_ack_timeout,
		.connect_timeout_ms = outbox_connect_timeout,
		.reconnect_base_ms = outbox_retry_base_delay,
		.reconnect_max_ms = outbox_retry_max_delay,
		.max_in_flight = outbox_max_in_flight,
	};
}

/*
 * An on_proc_exit callback calls this first. It returns how many milliseconds
 * the client's threads get to end: none when the postmaster is gone, because a
 * new one must not find this process still here.
 */
int
outbox_nats_begin_exit(int code)
{
	outbox_worker_skip_exit_handlers(code);
	return PostmasterIsAlive() ? EXIT_GRACE_MS : 0;
}

/* PostgreSQL has room for only a few exit callbacks, so one closes all brokers. */
static Broker **brokers[1 + OUTBOX_MAX_ROUTED_STREAMS];
static int broker_count = 0;

static void
close_brokers(int code, Datum arg)
{
	int64 until = outbox_clock_now() + outbox_nats_begin_exit(code) * INT64CONST(1000);
	sigset_t saved;

	outbox_signals_block(&saved);
	for (int i = 0; i < broker_count; i++)
	{
		int64 left_ms = (until - outbox_clock_now()) / 1000;

		if (*brokers[i] != NULL)
			(void) broker_destroy(*brokers[i], (int) Max(left_ms, 0));
		*brokers[i] = NULL;
	}
	outbox_signals_restore(&saved);
}

/* Call this before the broker is created. The variable must last as long as the process. */
void
outbox_nats_close_at_exit(Broker **broker)
{
	if (broker_count == lengthof(brokers))
		elog(ERROR, "too many connections to NATS in one process");
	if (broker_count == 0)
		on_proc_exit(close_brokers, (Datum) 0);
	brokers[broker_count++] = broker;
}

void
outbox_nats_require_started(bool started)
{
	if (!started)
		ereport(ERROR,
				(errcode(ERRCODE_OUT_OF_MEMORY),
				 errmsg("could not start the NATS client"),
				 errdetail("Memory, descriptors or threads are exhausted.")));
}
