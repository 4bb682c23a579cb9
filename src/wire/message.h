/*
 * message.h
 *	  A message as it goes to the broker, and what comes of it.
 */
#ifndef OUTBOX_MESSAGE_H
#define OUTBOX_MESSAGE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* How long a text of ours may be, its terminating NUL included. */
#define BROKER_TEXT_SIZE 256

typedef struct BrokerHeader
{
	const char *key;
	const char *value;
} BrokerHeader;

typedef struct BrokerMessage
{
	const char *subject;
	const char *headers;		/* as broker_header_write() makes them, with valid keys */
	int			headers_len;
	int			guard_at;		/* where in them Nats-Expected-Stream is, which is sent only where it is needed */
	int			guard_len;		/* 0: all headers are always sent */
	const char *ttl;			/* Nats-TTL, sent where the stream takes it; NULL: none */
	const char *schedule;		/* Nats-Schedule, where the stream takes it: "@at ..."; NULL: none. The stream has
								 * the message under schedule_subject until then */
	const char *schedule_subject;
	const void *data;
	int			data_len;
} BrokerMessage;

/* Whether it can be a header's key. */
extern bool broker_header_key_valid(const char *key);

/*
 * Writes a header as it goes on the wire, which takes 4 bytes more than key and
 * value, and returns where it ends. Line breaks in the value become spaces, as
 * the library makes them.
 */
extern char *broker_header_write(char *at, const char *key, const char *value);

/* Takes the header at *at out of such ones, which are written into, and moves *at behind it. False: that is their end. */
extern bool broker_header_take(char **at, char *end, BrokerHeader *header);

typedef enum BrokerOutcomeKind
{
	BROKER_ACKED,				/* its own positive ack, from the configured stream */
	BROKER_REFUSED,				/* the configured stream or the client refused it: code and text */
	BROKER_NO_RESPONDERS,		/* no stream listens to the subject, or another one that refused it */
	BROKER_TIMED_OUT,			/* no answer within ack_timeout: stored or not, unknown */
	BROKER_LOST,				/* the connection went away first: unknown */
	BROKER_BAD_REPLY,			/* an answer that is no ack of this stream: unknown */
	BROKER_DENIED				/* the user may not publish to the subject: not stored */
} BrokerOutcomeKind;

#define BROKER_OUTCOME_KINDS (BROKER_DENIED + 1)

typedef struct BrokerOutcome
{
	void	   *cookie;			/* as given to broker_publish() */
	BrokerOutcomeKind kind;
	bool		duplicate;		/* ACKED: the stream had this message id already */
	bool		is_large;		/* ACKED: to read it back would take an answer over max_payload */
	bool		may_pass;		/* NO_RESPONDERS, REFUSED: an election or a restart can be the cause */
	uint64_t	sequence;		/* ACKED: the stream's sequence; of a batch, the last one's */
	int			count;			/* how many messages it is about: more than 1 for a batch */
	int			code;			/* REFUSED: JetStream err_code (10077 ...), else 0 */
	int			status;			/* REFUSED: the HTTP-like code beside it (503 ...), else 0 */
	int			round_trip_us;	/* ACKED: from broker_publish() to the ack */
	char		text[BROKER_TEXT_SIZE];	/* all but ACKED: what happened, in words: printable
										 * ASCII, never a secret */
	char stored_types[BROKER_TEXT_SIZE]; /* duplicate: outbox_sighting_types() of the message that has the id */
} BrokerOutcome;

#endif /* OUTBOX_MESSAGE_H */
