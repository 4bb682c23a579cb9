/*
 * doubt.h
 *	  Which unpublished events may have reached the stream.
 */
#ifndef OUTBOX_DOUBT_H
#define OUTBOX_DOUBT_H

#include "relay/state.h"

extern void outbox_doubt_load(OutboxRelay *relay);
extern void outbox_doubt_note(OutboxRelay *relay, int64 position);
extern void outbox_doubt_forget(OutboxRelay *relay, int64 position);
extern bool outbox_doubt_exists(const OutboxRelay *relay, int64 position);

#endif /* OUTBOX_DOUBT_H */
