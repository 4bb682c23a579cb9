/*
 * consumer_store.h
 *	  A consumer's transactions and its own statements.
 */
#ifndef OUTBOX_CONSUMER_STORE_H
#define OUTBOX_CONSUMER_STORE_H

#include "consume/consumer.h"
#include "log/catalog.h"

#include "executor/spi.h"

/* What went wrong, as it is recorded. */
typedef struct OutboxConsumerFailure
{
	char		code[6];
	char	   *text;
	bool		counted;
} OutboxConsumerFailure;

typedef enum Outcome
{
	APPLIED,
	DUPLICATE,
	FAILED,
	PARKED,
	HELD,						/* it waits in outbox.parked_message for its turn */
	SKIPPED						/* no event: a schedule that the stream delivers in its time, or a marker */
} Outcome;

/* A message in a transaction. */
typedef struct Handled
{
	QueuedMessage *message;		/* NULL for a parked one */
	Datum		value;			/* the outbox.message */
	Outcome		result;
	bool		counted;		/* FAILED: it used up an attempt */
} Handled;

/* A transaction, with a snapshot and SPI. False: the extension is gone, or another one by now. */
extern bool outbox_consumer_begin(const Consumer *consumer);
extern void outbox_consumer_commit(void);

/* Ends the process unless it is true. */
extern void outbox_consumer_leave_if_gone(bool here);

/* Keeps the subscription from being changed until the transaction's end. False: it is gone, or another one by now. */
extern bool outbox_consumer_lock(const Consumer *consumer);

/* A statement as the superuser; its plan is made at the first use and kept. The rows are in SPI_tuptable. */
extern void outbox_consumer_run_own(SPIPlanPtr *plan, const char *query, int count, Oid *types, Datum *values);

/* Puts the events into the inbox, and sets each result to APPLIED or DUPLICATE. unaccept takes the new ones out again. */
extern void outbox_consumer_accept(const Consumer *consumer, Handled *items, int count);
extern void outbox_consumer_unaccept(const Consumer *consumer, const Handled *items, int count);
extern void outbox_consumer_record_position(const Consumer *consumer);
extern void outbox_consumer_record_failure(const Consumer *consumer, uint64 sequence, bool counted, const OutboxConsumerFailure *failure);

/* consumer_parked.c */

/*
 * Finds the first of count messages that must follow an earlier one of its aggregate into the table, and returns its
 * sequence. If there is none, it returns a sequence after these messages.
 */
extern uint64 outbox_consumer_first_held(const Consumer *consumer, const QueuedMessage *queued, int count);

/*
 * Stores the message and returns PARKED or HELD, unless it is a DUPLICATE. The failure has no code if the message has not
 * failed just now. Then it waits for its next attempt, or follows another message if it has 0 attempts.
 */
extern Outcome outbox_consumer_set_aside(Consumer *consumer, Handled *item, int attempts, const OutboxConsumerFailure *failure);

/* In a transaction of its own, records that the retry of a message begins, and sets holds and retry_at. False: none is due. */
extern bool outbox_consumer_next_retry(Consumer *consumer, int64 *id);

/* Locks and reads that message. False: it was discarded. */
extern bool outbox_consumer_read_retry(int64 id, Datum *message);

/* A failure without a code is a success. Returns how many messages were parked. */
extern int64 outbox_consumer_record_retry(int64 id, const OutboxConsumerFailure *failure);

/* Monitors read this text, so it must not quote a message or a handler's error. */
extern void outbox_consumer_say(Consumer *consumer, const char *error);

#endif /* OUTBOX_CONSUMER_STORE_H */
