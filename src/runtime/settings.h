/*
 * settings.h
 *	  The extension's settings; each is described where settings.c defines it.
 */
#ifndef OUTBOX_SETTINGS_H
#define OUTBOX_SETTINGS_H

#include "postgres.h"

/* What a failed event means to its successors: outbox.poison_policy. */
typedef enum OutboxPoisonPolicy
{
	OUTBOX_POISON_SKIP,			/* they go on */
	OUTBOX_POISON_BLOCK,		/* they wait for an operator */
	OUTBOX_POISON_PARK /* they become dead letters, too */
} OutboxPoisonPolicy;

extern char *outbox_nats_url;
extern char *outbox_credentials_file;
extern char *outbox_login_file;
extern char *outbox_nkey_seed_file;
extern char *outbox_inbox_prefix;
extern char *outbox_tls_ca_file;
extern char *outbox_tls_cert_file;
extern char *outbox_tls_key_file;
extern bool outbox_tls_handshake_first;
extern char *outbox_jetstream_domain;
extern char *outbox_jetstream_api_prefix;
extern char *outbox_stream;
extern bool outbox_stream_create;
extern char *outbox_stream_config;
extern char *outbox_subject_template;
extern int	outbox_envelope;
extern char *outbox_cloudevents_source;
extern char *outbox_traceparent;
extern char *outbox_tracestate;
extern bool outbox_guard;
extern bool outbox_allow_reset;
extern int	outbox_max_in_flight;
extern int	outbox_ack_timeout;
extern int	outbox_connect_timeout;
extern int	outbox_retry_base_delay;
extern int	outbox_retry_max_delay;
extern int outbox_max_attempts;
extern int	outbox_max_pending;
extern int outbox_bridge_read_interval;
extern int	outbox_lag_warning;
extern int outbox_poison_policy;
extern bool outbox_preserve_aggregate_order;
extern char *outbox_dead_letter_subject;
extern int outbox_retention;
extern int outbox_dead_letter_retention;
extern char *outbox_archive_directory;
extern char *outbox_archive_url;
extern int	outbox_archive_compression;
extern int	outbox_relay_memory;
extern int outbox_max_waiting_aggregates;
extern int outbox_workers;
extern int outbox_lease_ttl;

/* The same in microseconds, as outbox_clock_now() counts. */
static inline int64
outbox_lease_us(void)
{
	return outbox_lease_ttl * INT64CONST(1000);
}

extern int	outbox_max_payload;
extern int	outbox_max_open_aggregates;
extern int	outbox_max_databases;
#ifdef OUTBOX_TEST_POINTS
extern int	outbox_test_feed_size;
#endif

/* From _PG_init: the settings that every session has, and those that exist only when the library is preloaded. */
extern void outbox_settings_define(void);
extern void outbox_settings_define_preloaded(void);

#endif /* OUTBOX_SETTINGS_H */
