/*
 * consumer_source.h
 *	  The calls by which a sidecar's worker fills a queue of its source.
 *
 * All but outbox_consumer_source_prepare() are called outside of transactions. If a
 * call fails, the position is no longer loaded and ConsumerSource.trouble says why.
 * The caller must then end its connection to NATS.
 */
#ifndef OUTBOX_CONSUMER_SOURCE_H
#define OUTBOX_CONSUMER_SOURCE_H

#include "consume/consumer_store.h"

#include "utils/array.h"

typedef enum ConsumerLoading
{
	CONSUMER_LOADING_DONE,
	CONSUMER_LOADING_SPARE, /* this sidecar lacks the lease, so the source was not asked */
	CONSUMER_LOADING_FAILED
} ConsumerLoading;

static inline bool
outbox_consumer_source_is_loaded(const Consumer *consumer)
{
	return consumer->source.token[0] != '\0';
}

/* Repeats outbox_consumer_load(), which must have run, with the source's position. */
extern ConsumerLoading outbox_consumer_source_load(Consumer *consumer, BrokerConsumeConfig *config);

/* Makes a request of the position and the losses that the transaction has recorded. "messages" may be NULL. */
extern void outbox_consumer_source_prepare(Consumer *consumer, ArrayBuildState *messages);

/* Sends that request, and returns whether the source has answered it. ConsumerSource.stored says if it was saved. */
extern bool outbox_consumer_source_send(Consumer *consumer);

/* Sets ConsumerSource.room. */
extern void outbox_consumer_source_ask_for_room(Consumer *consumer);

/* Lets the source call outbox.end_history(). */
extern void outbox_consumer_source_end_history(Consumer *consumer);

/*
 * Lets the source notify the queue's listeners, if its last answer has asked for that.
 * Returns NULL, or why that has failed. The position stays loaded either way.
 */
extern const char *outbox_consumer_source_wake(Consumer *consumer);

/* Tells the source the worker's state if that is due, and returns when it is due next. */
extern int64 outbox_consumer_source_report(Consumer *consumer);

#endif /* OUTBOX_CONSUMER_SOURCE_H */
