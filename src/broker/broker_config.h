/*
 * broker_config.h
 *	  What every client of NATS is told about the servers and the stream.
 */
#ifndef OUTBOX_BROKER_CONFIG_H
#define OUTBOX_BROKER_CONFIG_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "wire/message.h"
#include "wire/stream_info.h"

/* How long an inbox prefix may be, without its NUL. */
#define BROKER_MAX_INBOX_PREFIX 64

/* How long a JetStream domain or API prefix may be, without its NUL. */
#define BROKER_MAX_API_PREFIX 128

/* The stream has stored the event with this id at this sequence; 0: none is known. */
typedef struct BrokerNamed
{
	uint64_t sequence;
	char id[37];
} BrokerNamed;

/* The stream that was created then had reached this sequence by then, by its server's clock; 0: unknown. */
typedef struct BrokerWitness
{
	uint64_t sequence;
	int64_t stored_ns;
	int64_t created_ns;
	bool had_consumers; /* recorded only for a stream with interest retention */
} BrokerWitness;

/* What a stream is known to have had: see broker_mark.c. The owner keeps it across processes, and broker_poll() moves it. */
typedef struct BrokerMark
{
	uint64_t sequence; /* the highest one that was acknowledged */
	BrokerNamed named; /* the owner sets it */
	BrokerWitness witness;
	bool refilled; /* the owner sets it: the next look moves the sequence to the stream's end */
	bool in_doubt; /* a loss is about to be confirmed or ruled out */
	bool alarmed; /* a loss is neither verified nor forgotten; the owner ends that */
	bool absent; /* the server has said that the stream does not exist, and nothing has settled that since */
	char loss[BROKER_TEXT_SIZE]; /* the evidence of a loss, until the owner empties it */
} BrokerMark;

typedef struct BrokerConfig
{
	const char *url;			/* one or several nats:// or tls:// URLs, comma-separated; user,
								 * password or token in them are percent-encoded */
	const char *login_file;		/* NULL or "": none; with user:password or a token, for URLs without */
	const char *credentials_file;	/* NULL or "": none (a .creds file) */
	const char *nkey_seed_file; /* NULL or "": none; excludes credentials_file */
	const char *tls_ca_file;	/* NULL or "": the system's */
	const char *tls_cert_file;	/* NULL or "": no client certificate */
	const char *tls_key_file;
	bool tls_handshake_first; /* TLS begins before the server's INFO */
	const char *jetstream_domain; /* NULL or "": that of the server */
	const char *jetstream_api_prefix; /* NULL or "": "$JS.API"; excludes jetstream_domain */
	const char *client_name;	/* shown by the server in its connection list */
	const char *inbox_prefix;	/* of reply subjects, literal tokens; NULL or "": "_INBOX" */
	const char *stream;			/* every ack must name this stream */
	const char *stream_subjects;	/* subject a created stream listens to, "outbox.>" */
	const char *schedule_subjects;	/* what BrokerMessage.schedule_subject is like, "outbox.schedules.*"; NULL or "": none */
	const char *stream_config;	/* of a created stream, valid by stream_config.h; NULL or "": the defaults */
	bool		for_replay;		/* the stream takes prefixed copies of a replay, so its consumers matter */
	bool		stream_watch;	/* keep the facts of stream and account fresh, also while all is well */
	bool reads_duplicates; /* see stored_types in BrokerOutcome */
	bool		stream_create;	/* create the stream if it is missing, one that takes batches if
								 * the server knows them */
	int			duplicate_window_ms;	/* of a created stream */
	int			ack_timeout_ms; /* from broker_publish() to BROKER_TIMED_OUT */
	int			max_pause_ms;	/* a message that took longer on its way out isn't sent: the process
								 * stood still. 0: no limit */
	int			connect_timeout_ms; /* bound of one connection attempt */
	int			reconnect_base_ms;	/* first back-off between attempts ... */
	int			reconnect_max_ms;	/* ... doubled up to this, with jitter */
	int			max_in_flight;	/* messages accepted and not yet reported, 1 to 65536 */
	BrokerMark *mark; /* is not copied, and must outlive the broker; NULL: losses are not noticed */
	const bool *paused; /* is not copied either; while it is true, no stream is created; NULL: never */
} BrokerConfig;

#endif /* OUTBOX_BROKER_CONFIG_H */
