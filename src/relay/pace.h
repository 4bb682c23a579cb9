/*
 * pace.h
 *	  What a relay reads next, and what may be sent meanwhile.
 */
#ifndef OUTBOX_PACE_H
#define OUTBOX_PACE_H

#include "relay/state.h"

/* At the beginning of each round. */
extern void outbox_pace_tick(OutboxRelay *relay, int64 now);
extern void outbox_pace_judge(OutboxRelay *relay, int64 now);

/* The pass. */
extern bool outbox_pace_wants_log(const OutboxRelay *relay);
extern bool outbox_pace_log_goes_first(const OutboxRelay *relay);
extern bool outbox_pace_is_full(const OutboxDestination *destination);
extern bool outbox_pace_takes(const OutboxDestination *destination, int64 rank);

/* Catching up, and refills. */
extern const Lane *outbox_pace_lane(const OutboxRelay *relay, const OutboxDestination *destination);
extern int64 outbox_pace_catch_up_from(const OutboxRelay *relay);
extern int64 outbox_pace_unread(const OutboxRelay *relay, const OutboxDestination *destination);
extern bool outbox_pace_refill_is_due(const OutboxRelay *relay);

/* Whether any of these reads is due, even if nothing new is committed. */
extern bool outbox_pace_has_reading(const OutboxRelay *relay);

#endif /* OUTBOX_PACE_H */
