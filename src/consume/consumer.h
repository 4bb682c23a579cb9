/*
 * consumer.h
 *	  One consumer: what its parts share.
 *
 * consumer.c owns the process, its loop and its connection to the broker,
 * consumer_apply.c the transactions, consumer_message.c what a handler gets. One
 * process and one thread; nothing here is locked.
 */
#ifndef OUTBOX_CONSUMER_H
#define OUTBOX_CONSUMER_H

#include "postgres.h"

#include "access/tupdesc.h"

#include "receive/broker_consume.h"
#include "consume/consumer_queue.h"
#include "consume/consumer_verdict.h"
#include "runtime/consumers.h"
#include "runtime/shmem.h"

typedef struct ConsumerAwaited
{
	uint64 sequence;
	int attempts;
	int64 failed_at; /* of the last attempt, by outbox_clock_now() */
} ConsumerAwaited;

/* Which messages have come, and which are missing: consumer_account.c. */
typedef struct ConsumerAccount
{
	uint64		reached;  /* every message up to this sequence is done, in the queue, awaited or recorded as missed */
	uint64		delivery; /* the durable consumer's number of the last delivery */
	ConsumerAwaited *awaited; /* messages that an earlier connection received and did not finish, in rising order */
	int			awaited_count;
	int			awaited_next; /* those before it have come again, or are recorded as missed */
	int			doubts_seen;
	bool		rewrite_seen;
	BrokerStreamMark mark;
	BrokerStreamHistory history; /* as this connection has recorded it */
	bool		unsaved;
	/* This is not recorded yet. */
	int64		missed;
	int			doubts;
	uint64		first;
	uint64		last;
} ConsumerAccount;

/* What a rebuild asks of a queue's worker: outbox.rebuild_stage(). */
typedef enum ConsumerStage
{
	CONSUMER_STAGE_NONE,
	CONSUMER_STAGE_HELD, /* store nothing */
	CONSUMER_STAGE_HISTORY, /* read the stream of a replay, and report its end */
	CONSUMER_STAGE_REBUILT /* leave out what the stream had long before from_time */
} ConsumerStage;

/* What the worker of a source's queue knows of that source: consumer_source.c. */
typedef struct ConsumerSource
{
	char token[40]; /* of the position; empty: none is loaded */
	char trouble[OUTBOX_TEXT_SIZE]; /* why it is not */
	char owner[48]; /* how the durable consumer names the source */
	int64 left_at_delivery; /* as in BrokerConsumeConfig */
	int64 start_age_us; /* how long ago a queue with from_now was created; -1: it wants all messages */
	ConsumerStage stage;
	int64 room; /* for further messages, as last heard */
	int stored; /* the new messages of the last request; -1: it has saved nothing */
	bool has_listener; /* who waits for those messages */
	int64 report_at;
} ConsumerSource;

typedef struct Consumer
{
	OutboxDatabase *database;
	OutboxSubscription *self;
	Oid			sequence;		/* tells the extension's lives in this database apart */
	uint32		leave_calls;

	/* Its row; strings in TopMemoryContext. */
	int			id;
	int			revision;
	OutboxSubscriptionKind kind;
	int queue_id; /* if it fills a queue of this database */
	ConsumerStage stage;
	char	   *name;			/* in messages */
	char	   *inbox_name;		/* which other subscriptions may share */
	char	   *stream;
	char	   *durable;
	char	   *subject;		/* in UTF-8 */
	char	   *handler;		/* empty if it fills a queue */
	bool		ordered;
	bool		skip_markers;
	ConsumerPolicy policy;
	int			ack_wait_ms;
	int			batch_size;
	Oid			message_type;	/* outbox.message */
	TimestampTz	from_time;		/* what the stream had then is not wanted; DT_NOBEGIN: all is */

	/* The connection, and what came by it. */
	BrokerConsumer *connection; /* NULL: none */
	bool has_claim; /* a row in outbox.subscription_claim */
	bool		running;		/* it has got so far as to receive */
	int64		stream_created_ns;
	bool		full;			/* it receives nothing until messages leave the queue */
	bool is_at_end; /* it has received all that the stream has */
	int64 nats_time_us; /* the server's clock shows at least this */
	bool has_nats_time; /* it comes from a delivery, and not only from the stream's last message */
	ConsumerQueue queue;
	ConsumerAccount account;
	int batch_limit; /* at most batch_size */
	bool is_trying; /* a message may be to blame if the process ends now */
	bool follows_death; /* the last process ended like that, or the server crashed */
	uint64 suspects_after; /* that process had the messages after this sequence ... */
	uint64 suspects_up_to; /* ... and up to this one */

	ConsumerSource source;

	/* Its messages in outbox.parked_message. */
	bool		holds;			/* some may hold back their aggregates */
	int64		retry_at;		/* when the next one is due */
	int64 reviewed; /* OutboxSubscriptions.parked_changes when all were last looked at; -1: never */
} Consumer;

/* Whether the message may have ended the last process. */
static inline bool
outbox_consumer_suspects(const Consumer *consumer, uint64 sequence)
{
	return sequence > consumer->suspects_after && sequence <= consumer->suspects_up_to;
}

static inline TimestampTz
outbox_consumer_nats_time(const Consumer *consumer)
{
	return consumer->nats_time_us - (POSTGRES_EPOCH_JDATE - UNIX_EPOCH_JDATE) * USECS_PER_DAY;
}

/* consumer_apply.c: each a transaction of its own, or several. */

/* Reads the row and the position. The process ends if the subscription is gone, or another one by now. */
extern void outbox_consumer_load(Consumer *consumer, BrokerConsumeConfig *config);

/* Tries this message, with as many later ones as may share its transaction. */
extern void outbox_consumer_apply(Consumer *consumer, QueuedMessage *first);

/* Moves the failed messages that may wait in outbox.parked_message there. */
extern void outbox_consumer_make_room(Consumer *consumer);

/* Handles the messages of outbox.parked_message that are due, for a limited time. */
extern void outbox_consumer_retry_parked(Consumer *consumer);

/* Gives a message that has come again its attempts, and the rest of its delay. It needs no transaction. */
extern void outbox_consumer_restore_failure(Consumer *consumer, QueuedMessage *queued, ConsumerAwaited awaited);

/* consumer_fill.c: stores a batch in the subscription's queue. Returns when to call it again though nothing arrives. */
extern int64 outbox_consumer_fill(Consumer *consumer);

/* consumer_account.c: call begin for each connection, note for each new message in order, and settle when all that has arrived is noted. */
extern void outbox_consumer_account_begin(Consumer *consumer, const BrokerConsumeStatus *status);
/* Returns the attempts that the message has had. */
extern ConsumerAwaited outbox_consumer_account_note(Consumer *consumer, const BrokerConsumeStatus *status, uint64 sequence);
extern void outbox_consumer_account_settle(Consumer *consumer, const BrokerConsumeStatus *status);

/* consumer_claim.c: outside a transaction, call load before each connection, wait while it waits, and end when it runs. */
extern bool outbox_consumer_claim_load(Consumer *consumer, BrokerConsumeConfig *config);
extern void outbox_consumer_claim_wait(Consumer *consumer, const BrokerConsumeStatus *status);
extern void outbox_consumer_claim_end(Consumer *consumer);

/* consumer_names.c: its refusals have this SQLSTATE. */
#define OUTBOX_ERRCODE_STAND_IN ERRCODE_INVALID_SCHEMA_DEFINITION
extern void outbox_consumer_guard_names(const Consumer *consumer);

/* consumer_message.c: in the current transaction and memory context. */
extern Datum outbox_consumer_message(const Consumer *consumer, const QueuedMessage *message);

#endif							/* OUTBOX_CONSUMER_H */
