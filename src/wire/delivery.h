/*
 * delivery.h
 *	  Reads what JetStream says of a message that it delivers to a consumer.
 */
#ifndef OUTBOX_DELIVERY_H
#define OUTBOX_DELIVERY_H

#include <stdbool.h>
#include <stdint.h>

typedef struct OutboxDelivery
{
	char *reply; /* takes the acknowledgement; the caller frees it, also after a failure */
	const char *subject; /* as the stream has it; it shares the memory of reply */
	uint64_t sequence; /* in the stream */
	uint64_t number; /* among the consumer's deliveries */
	int64_t stored_ns;
	uint64_t pending;
} OutboxDelivery;

/* The message has arrived on the subject inbox. Returns false if it is no delivery, or memory has run out. */
extern bool outbox_delivery_read(const char *subject, const char *reply, const char *inbox, OutboxDelivery *delivery);

#endif /* OUTBOX_DELIVERY_H */
