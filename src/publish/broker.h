/*
 * broker.h
 *	  The relay's view of NATS JetStream: a connection that looks after itself,
 *	  and one outcome for every message handed to it.
 *
 * broker*.c are the only files that know nats.h, and they must not know
 * postgres.h: plain C11 and pthreads, malloc only, errors as values. Every
 * function here is called from one thread (the relay's main thread) with all
 * signals blocked; whatever the library does on its own threads stays behind
 * this header. No function blocks on the network.
 *
 * The contract: a message accepted by broker_publish(), or a batch of them by
 * broker_publish_batch(), is reported by broker_poll() exactly once, whatever
 * happens: acknowledged, refused, timed out, or lost with its connection.
 */
#ifndef OUTBOX_BROKER_H
#define OUTBOX_BROKER_H

#include "broker/broker_config.h"

typedef struct Broker Broker;

typedef enum BrokerState
{
	BROKER_OFFLINE,				/* waiting for the next attempt; text says why */
	BROKER_CONNECTING,
	BROKER_ONLINE
} BrokerState;

typedef struct BrokerStatus
{
	BrokerState state;
	int64_t		since_us;		/* CLOCK_REALTIME, when this state began */
	uint64_t	connects;		/* successful connections so far */
	int64_t		max_payload;	/* the server's, headers included; 0 when never connected */
	int			in_flight;		/* messages, those of batches included */
	int			batches_in_flight;
	bool		takes_batches;	/* ONLINE: the stream does */
	bool		takes_schedules;	/* ONLINE: the stream keeps messages until their time */
	bool		hidden;			/* ONLINE: the stream answers, but the API doesn't show it */
	uint64_t	looks;			/* changes whenever hidden or facts may have changed */
	OutboxStreamFacts facts;	/* ONLINE. With no_ack or awaits_consumer, no message is taken */
	char		server[BROKER_TEXT_SIZE];	/* URL connected to, without credentials */
	char		text[BROKER_TEXT_SIZE]; /* OFFLINE: last error. ONLINE: trouble with the
										 * stream (missing, not creatable), or "" */
} BrokerStatus;

typedef enum BrokerPublishResult
{
	BROKER_PUBLISH_OK,			/* an outcome will follow */
	BROKER_PUBLISH_FULL,		/* max_in_flight reached, or megabytes wait for the
								 * socket, or the stream is being looked at: flush and poll first */
	BROKER_PUBLISH_OFFLINE,		/* not connected: nothing was taken */
	BROKER_PUBLISH_REFUSED		/* can't be sent as it is (over max_payload, bad subject):
								 * code and text are filled in, no outcome follows */
} BrokerPublishResult;

/* The version of libnats, and the newest one on which the fast paths are used: 0x030401 is 3.4.1. */
extern uint32_t broker_library_version(void);
extern uint32_t broker_library_known_up_to(void);

/* Returns NULL when out of memory, descriptors or threads. Connects to nothing yet. */
extern Broker *broker_create(void);

/*
 * Copies the configuration and starts connecting. Called again with other
 * values it drops the connection and makes a new one; with the same values it
 * does nothing, except that an OFFLINE broker tries again at once (so that a
 * reload picks up changed credential files), and an ONLINE one looks at its stream.
 * False: out of memory.
 */
extern bool broker_configure(Broker *broker, const BrokerConfig *config);

/* A descriptor that stays the same for the broker's life and is readable while broker_poll() has work. */
extern int	broker_fd(const Broker *broker);

/*
 * Moves bytes, runs timeouts and the connection's life, and stores up to max
 * outcomes. Returns how many. Call again while it returns max.
 */
extern int	broker_poll(Broker *broker, BrokerOutcome *outcomes, int max);

/* Milliseconds until broker_poll() must run even though broker_fd() stays silent; -1: never. */
extern int	broker_poll_within(const Broker *broker);

/*
 * Hands one message to the connection's buffer; broker_flush() sends it. The
 * message's memory is the caller's again on return. error_text
 * (BROKER_TEXT_SIZE) and error_code are set for BROKER_PUBLISH_REFUSED only.
 */
extern BrokerPublishResult broker_publish(Broker *broker, const BrokerMessage *message, void *cookie,
										  int *error_code, char *error_text);

/*
 * Hands several messages to the connection, to be stored together, in order and
 * next to each other, or not at all. Only for a stream that takes batches: see
 * BrokerStatus. They have one outcome, which says nothing of a single one when
 * it isn't BROKER_ACKED. BROKER_PUBLISH_REFUSED: one of them can't be sent as
 * part of a batch, and error_text says why. Else as broker_publish().
 */
extern BrokerPublishResult broker_publish_batch(Broker *broker, const BrokerMessage *const *messages, int count,
												void *cookie, char *error_text);

/*
 * Publishes without acknowledgement and outcome, for what may get lost: offline,
 * over a limit or without permission it is dropped silently. broker_flush()
 * sends it.
 */
extern void broker_announce(Broker *broker, const char *subject, const void *data, int len);

/* Writes as much of the buffer as the socket takes now; the rest goes out in broker_poll(). */
extern void broker_flush(Broker *broker);

/* The owner has overwritten the mark; or has learnt from others that the stream has acknowledged a sequence. */
extern void broker_mark_replaced(Broker *broker);
extern void broker_mark_raise(Broker *broker, uint64_t sequence);

/* Whether the subject is not among the stream's. While those are unknown, stream_subjects stands for them. */
extern bool broker_is_stray(const Broker *broker, const char *subject);

typedef enum BrokerLook
{
	BROKER_LOOK_PENDING,
	BROKER_LOOK_FAILED,			/* the next call tries again */
	BROKER_LOOK_HIDDEN,			/* the API does not show the stream to this user */
	BROKER_LOOK_DONE			/* the facts of the status are new. They and the extent are zeros if there is no such stream */
} BrokerLook;

/* Looks at the stream as it is after the first call, for which *ticket is 0. Call it again after broker_poll() while it is pending. */
extern BrokerLook broker_look(Broker *broker, uint64_t *ticket, OutboxStreamExtent *extent);

/* Tries to give these subjects to a stream that a replay has created. Call it as broker_look(), until it returns true. */
extern bool broker_widen(Broker *broker, const char *subjects, uint64_t *ticket);

/* Whether a loss could go unnoticed for now, because the stream is out of reach or not yet judged. It needs a mark. */
extern bool broker_awaits_check(const Broker *broker);

extern void broker_get_status(const Broker *broker, BrokerStatus *status);

/*
 * Closes the connection and frees everything. Waits at most grace_ms for a
 * connection attempt under way; false: a thread is still inside the library.
 * Either way the caller must leave the process by _exit(): threads that are about
 * to end free what OpenSSL's exit handler frees, too.
 */
extern bool broker_destroy(Broker *broker, int grace_ms);

#endif							/* OUTBOX_BROKER_H */
