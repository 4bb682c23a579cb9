/*
 * consumer_queue.h
 *	  The messages that a consumer has received, in the stream's order: which one
 *	  may be handled next, and up to where everything is done.
 *
 * Pure logic: no clock of its own, no PostgreSQL, no NATS; malloc only.
 */
#ifndef OUTBOX_CONSUMER_QUEUE_H
#define OUTBOX_CONSUMER_QUEUE_H

#include <stdbool.h>
#include <stdint.h>

/* The key of a message that may belong to any aggregate: it waits for all before it, and all after it wait for it. */
#define CONSUMER_QUEUE_ANY_AGGREGATE UINT64_MAX

typedef struct QueuedMessage
{
	uint64_t	sequence;
	uint64_t	key;			/* of its aggregate; 0: it waits for none, and none for it */
	int			attempts;		/* that failed */
	int64_t		not_before;		/* of its next attempt */
	int64_t delay; /* before that attempt */
	bool may_move; /* it can wait for that attempt outside the queue */
	bool alone; /* it shares no transaction */
	void	   *message;		/* the caller's */
	/* the queue's */
	struct QueuedMessage *next;
	struct QueuedMessage *previous;
	struct QueuedMessage *ahead;	/* the one of the same aggregate that comes first; NULL: none is left */
	bool		provisional;	/* done, if the transaction commits */
	uint64_t	done_up_to;		/* the later messages up to this sequence are done */
} QueuedMessage;

typedef struct ConsumerQueue
{
	QueuedMessage *head;		/* the lowest sequence */
	QueuedMessage *tail;
	uint64_t	floor;			/* everything up to it is done */
	int			waiting;		/* messages that aren't done */
} ConsumerQueue;

/* Forgets all messages; everything up to floor is done. */
extern void consumer_queue_reset(ConsumerQueue *queue, uint64_t floor);

/* Whether the message of that sequence was done before, or is in the queue. */
extern bool consumer_queue_knows(const ConsumerQueue *queue, uint64_t sequence);

/* Adds one that isn't known. NULL: out of memory. */
extern QueuedMessage *consumer_queue_add(ConsumerQueue *queue, uint64_t sequence, uint64_t key, void *message);

/*
 * Chooses among the messages whose aggregate has none before them that isn't done, be it
 * provisionally. If now is 0, returns the first that has not failed. Otherwise returns the
 * failed one that has been due for longest; *next says when that is, or is INT64_MAX.
 */
extern QueuedMessage *consumer_queue_next(const ConsumerQueue *queue, int64_t now, int64_t *next);

/* In a transaction that may still fail. */
extern void consumer_queue_assume_done(QueuedMessage *message);
extern void consumer_queue_forget_assumptions(ConsumerQueue *queue);

/* It is done for good; this call frees it. */
extern void consumer_queue_done(ConsumerQueue *queue, QueuedMessage *message);

/* The floor as it will be when all that is provisional is done. */
extern uint64_t consumer_queue_assumed_floor(const ConsumerQueue *queue);

/* A key from bytes, never 0. */
extern uint64_t consumer_queue_key(const char *text);

#endif							/* OUTBOX_CONSUMER_QUEUE_H */
