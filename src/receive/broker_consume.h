/*
 * broker_consume.h
 *	  A consumer's view of NATS JetStream: one connection from its beginning to
 *	  its end, the messages of one durable pull consumer in the stream's order,
 *	  and their acknowledgements.
 *
 * As broker.h: plain C, no postgres.h; called from one thread. Start and stop reach
 * the library, so they need all signals blocked. Nothing here blocks on the network,
 * a thread behind this header does.
 * When the connection ends, for whatever reason, its owner forgets what was
 * received and starts another one: everything behind the position comes again.
 */
#ifndef OUTBOX_BROKER_CONSUME_H
#define OUTBOX_BROKER_CONSUME_H

#include "broker/broker_config.h"

typedef struct BrokerConsumer BrokerConsumer;

/* A point in a stream's history. If a message up to this sequence was stored later, the stream has gone back. */
typedef struct BrokerStreamMark
{
	uint64_t	sequence;		/* 0: unknown */
	int64_t		stored_ns;
} BrokerStreamMark;

/* Every description that a subscription gives a consumer begins like this. */
#define BROKER_DESCRIPTION_PREFIX "outbox: "

/* The description of a sidecar's subscription ends with this and the id of its source. */
#define BROKER_DESCRIPTION_SOURCE ", sidecar of "

/* What a stream could deliver again. */
typedef enum BrokerStreamHistory
{
	BROKER_HISTORY_UNKNOWN,
	BROKER_HISTORY_WHOLE, /* it has its beginning */
	BROKER_HISTORY_TRIMMED,
	BROKER_HISTORY_REPLACED, /* it was lost or restored, so a repair may have changed its order */
	BROKER_HISTORY_UNACKNOWLEDGED /* it has interest or work-queue retention */
} BrokerStreamHistory;

typedef struct BrokerConsumeConfig
{
	const char *durable;
	char description[128]; /* names the owner in the durable consumer */
	bool takes_over; /* use the consumer even if it is somebody else's */
	bool seen_in_use; /* somebody else has used it while the owner waited */
	const char *filter;			/* NULL or "": all of the stream's subjects */
	bool		has_position;
	uint64_t	position;		/* the owner is done with everything up to this sequence ... */
	int64_t		stream_created_ns;	/* ... of the stream that was created then; 0: unknown */
	/* Without a position: */
	bool rewinds; /* begin at the start of the stream, wherever the consumer stands */
	bool expects_all; /* and what the stream has removed before is missed */
	uint64_t rewound_from; /* otherwise only what it has removed after this sequence is */
	bool wants_own_past; /* report what another subscription has taken from the consumer, in status.inherited_up_to */
	int64_t left_at_delivery; /* the owner has left the consumer after this delivery; -1: it has never had it */
	/* Without a position, and without a consumer in the stream that has one: */
	bool		start_new;		/* only what was stored since ... */
	int64_t		start_age_us;	/* ... so long ago, when broker_consume_start() is called */
	int			ack_wait_ms;
	uint64_t	reached;		/* the owner has accounted for all messages up to this sequence; 0: unknown */
	uint64_t awaited; /* the last message that the owner has received and not finished; 0: none */
	uint64_t	delivery;		/* the durable consumer's last delivery that the owner has on record; 0: unknown */
	BrokerStreamMark mark;		/* the last one that the owner has on record */
	bool needs_end; /* the owner acts on the end of the stream, so drained_up_to needs evidence even with a filter */
	int			window;			/* messages received and not finished, at most */
} BrokerConsumeConfig;

typedef struct BrokerReceived
{
	uint64_t	sequence;		/* in the stream */
	uint64_t	pending;		/* how many the server had behind it */
	int64_t		published_ns;	/* since 1970 */
	const char *subject;
	const BrokerHeader *headers;
	int			header_count;
	const void *data;
	int			data_len;
	/* broker_consume.c's */
	char	   *reply;
	int64_t		size;			/* as the server counts it against a request's bytes */
	struct BrokerReceived *next;
	struct BrokerReceived *previous;
	struct BrokerReceived *next_in_queue;
} BrokerReceived;

typedef enum BrokerConsumeState
{
	BROKER_CONSUME_STARTING,
	BROKER_CONSUME_RUNNING,
	BROKER_CONSUME_ENDED		/* text says why */
} BrokerConsumeState;

typedef struct BrokerConsumeStatus
{
	BrokerConsumeState state;
	char		server[BROKER_TEXT_SIZE];
	char		text[BROKER_TEXT_SIZE];
	/* STARTING: */
	char waits_because[BROKER_TEXT_SIZE]; /* the durable consumer may be somebody else's; "": no such wait */
	bool seen_in_use;
	/* RUNNING: */
	BrokerStreamHistory history;
	int64_t		stream_created_ns;
	int64_t		stream_max_age_ms;	/* 0: unlimited */
	uint64_t	position;		/* where it begins: behind this sequence */
	uint64_t inherited_up_to; /* a subscription that the owner has no record of took the messages up to it; 0: none */
	uint64_t	tried_up_to;	/* earlier connections may have received messages up to it */
	uint64_t acknowledged_up_to; /* and had finished all up to this one */
	bool		stream_is_new;	/* not the one of the position: from its beginning */
	bool		contiguous;		/* every sequence of the stream is for this consumer, so a gap is a loss */
	bool		is_bucket;		/* a key-value bucket, where a value that was replaced is no loss */
	bool		has_schedules;	/* a gap may be a message that waited for its time, and was then stored again */
	bool		ack_confirmed;	/* the server has an acknowledgement of a message after the position */
	bool		full;			/* the owner has taken all messages, and must finish some before more are requested */
	uint64_t	reached;		/* where the owner's account begins */
	uint64_t	drained_up_to;	/* no message up to this sequence will come any more; 0: unknown */
	uint64_t stream_end; /* the stream's last sequence, at the latest look */
	uint64_t	delivery;		/* the number of the last delivery */
	BrokerStreamMark mark;		/* the latest one */
	uint64_t	rewritten_from;	/* the stream has gone back, and has other messages from this sequence on; 0: no sign of that */
	/* How often messages were removed that may have been for this consumer, and the last such range. */
	int			doubts;
	uint64_t	doubt_first;
	uint64_t	doubt_last;
	int64_t		server_time_us;	/* the server's clock shows at least this, since 1970 */
	/* Once counted: so many messages waited in the stream when the last delivery had that number. */
	bool		counted;
	uint64_t	pending;
	uint64_t	pending_after;
} BrokerConsumeStatus;

/* NULL: out of memory, descriptors or threads. Both configurations are copied. */
extern BrokerConsumer *broker_consume_start(const BrokerConfig *connection, const BrokerConsumeConfig *config);

/* A descriptor that is readable when there may be news; broker_consume_take() makes it silent, and so does a status of STARTING. */
extern int	broker_consume_fd(const BrokerConsumer *consumer);

/* The next message, which stays valid until broker_consume_finish(); NULL: none now. */
extern BrokerReceived *broker_consume_take(BrokerConsumer *consumer);

/* Acknowledges the message (soon), and frees it. */
extern void broker_consume_finish(BrokerConsumer *consumer, BrokerReceived *message);

extern void broker_consume_get_status(BrokerConsumer *consumer, BrokerConsumeStatus *status);

/*
 * Sends the acknowledgements that are due, closes, and frees everything, also
 * what was taken and not finished. Waits at most grace_ms; false: a thread is still
 * inside the library, see broker_destroy().
 */
extern bool broker_consume_stop(BrokerConsumer *consumer, int grace_ms);

#endif							/* OUTBOX_BROKER_CONSUME_H */
