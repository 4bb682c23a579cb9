/*
 * consumer_store.h
 *	  A consumer's transactions and its own statements.
 */
#ifndef OUTBOX_CONSUMER_STORE_H
#define OUTBOX_CONSUMER_STORE_H

#include "consume/consumer.h"
#include "log/catalog.h"

#include "access/xlogdefs.h"
#include "executor/spi.h"

/* A message in a transaction. */
typedef struct Handled
{
	QueuedMessage *message;		/* NULL for a parked one */
	Datum		value;			/* the outbox.message */
	bool is_new; /* the inbox did not know it */
} Handled;

/* What a transaction adds to the counters if it commits. */
typedef struct ConsumerTally
{
	int64 applied;
	int64 duplicates;
	int64 parked;
} ConsumerTally;

typedef struct ConsumerTry
{
	QueuedMessage *first; /* NULL for a message of outbox.parked_message */
	int64 id; /* of that row */
	Handled *items;
	int count;
	int done;
	bool began; /* it got as far as a handler that it may call */
	bool checked; /* deferred constraints are checked while the settings of the handler hold */
	bool in_handler; /* with items[done] */
	bool acknowledges_later; /* after the commit, the caller owes outbox_consumer_acknowledge() */
	ConsumerTally tally;
	/* If it has failed: */
	int code;
	char *text;
	ConsumerHistory history;
	ConsumerVerdict verdict;
} ConsumerTry;

/*
 * A transaction, with a snapshot and SPI. "locks" keeps the subscription from being changed until its end.
 * The process ends if the extension, or the subscription to lock, is gone or another one by now.
 */
extern void outbox_consumer_begin(const Consumer *consumer, bool locks);
extern void outbox_consumer_commit(void);

/* Lets this transaction commit asynchronously. SQL can't, because outbox_consumer_run_own() undoes its settings. */
extern void outbox_consumer_skip_flush(void);

/*
 * Returns once this much WAL is on disk, and on the standbys that the session's synchronous_commit asks for.
 * Call it outside of transactions, before anything is acknowledged. It ends the process if that is told to end.
 */
extern void outbox_consumer_await_durable(const Consumer *consumer, XLogRecPtr lsn);

/* Commits a transaction that has only notified. It raises an error if it would have to wait long for another NOTIFY. */
extern void outbox_consumer_commit_notification(void);

/* A statement as the superuser; its plan is made at the first use and kept. The rows are in SPI_tuptable. */
extern void outbox_consumer_run_own(SPIPlanPtr *plan, const char *query, int count, Oid *types, Datum *values);

/* Does the same in a transaction of its own, with the subscription's id as $1. locks is that of outbox_consumer_begin(). */
extern void outbox_consumer_run_alone(const Consumer *consumer, bool locks, SPIPlanPtr *plan, const char *query);

/* Reads a result of outbox.rebuild_stage(), which may be NULL. */
extern ConsumerStage outbox_consumer_stage(const char *name);

/* Puts the events into the inbox, and sets is_new. unaccept takes the new ones out again. */
extern void outbox_consumer_accept(const Consumer *consumer, Handled *items, int count);
extern void outbox_consumer_unaccept(const Consumer *consumer, const Handled *items, int count);
extern void outbox_consumer_record_position(const Consumer *consumer);
extern void outbox_consumer_record_failure(const Consumer *consumer, const ConsumerTry *try);

/* consumer_apply.c */

/* Does work that calls no handler in a transaction, and acknowledges what it has assumed done. An error ends the process. */
extern void outbox_consumer_record(Consumer *consumer, ConsumerTry *try, void (*work)(Consumer *, ConsumerTry *));

/* Counts and acknowledges the messages that a committed transaction has assumed done, once that is durable. */
extern void outbox_consumer_acknowledge(Consumer *consumer, const ConsumerTally *tally);

/* Whether the message is no event, and is only to be acknowledged. */
extern bool outbox_consumer_skips(const Consumer *consumer, const BrokerReceived *received);

/* consumer_parked.c */

/*
 * Finds the first of count messages that must follow an earlier one of its aggregate into the table, and returns its
 * sequence. If there is none, it returns a sequence after these messages.
 */
extern uint64 outbox_consumer_first_held(const Consumer *consumer, const QueuedMessage *queued, int count);

/* Moves the message to the table, where it waits for its turn. Returns its id, or 0 if it is a duplicate. */
extern int64 outbox_consumer_set_aside(Consumer *consumer, ConsumerTry *try, QueuedMessage *queued);

/* In a transaction of its own, finds the id and history of the next message, and sets holds and retry_at. False: none is due. */
extern bool outbox_consumer_next_retry(Consumer *consumer, ConsumerTry *try);

/* Locks and reads that message. False: it was discarded. */
extern bool outbox_consumer_read_retry(int64 id, Datum *message);

/* Records the verdict on a message of the table, or removes the message if the try has not failed. */
extern void outbox_consumer_settle(const Consumer *consumer, ConsumerTry *try, int64 id);

/* Monitors read this text, so it must not quote a message or a handler's error. */
extern void outbox_consumer_say(Consumer *consumer, const char *error);

#endif /* OUTBOX_CONSUMER_STORE_H */
