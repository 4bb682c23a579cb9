/*
 * count.h
 *	  What a relay counts for the views.
 */
#ifndef OUTBOX_COUNT_H
#define OUTBOX_COUNT_H

#include "relay/state.h"

extern void outbox_count_forget(void);
extern void outbox_count_published(OutboxRelay *relay, const OutboxEvent *event, int64 now);
extern void outbox_count_failure(OutboxRelay *relay, const OutboxEvent *event, OutboxErrorClass class, const char *source,
								 int code, const char *text);
extern void outbox_count_duplicate(OutboxRelay *relay, const char *text);
extern void outbox_count_one(OutboxRelay *relay, const OutboxEvent *event, OutboxCounter counter);
extern void outbox_count_settled(OutboxRelay *relay);

#endif /* OUTBOX_COUNT_H */
