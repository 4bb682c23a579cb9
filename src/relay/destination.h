/*
 * destination.h
 *	  A relay's destinations, taken together.
 */
#ifndef OUTBOX_DESTINATION_H
#define OUTBOX_DESTINATION_H

#include "relay/state.h"

extern void outbox_destinations_load(OutboxRelay *relay);
extern void outbox_destinations_unload(OutboxRelay *relay);
extern void outbox_destinations_set_limits(OutboxRelay *relay);
extern OutboxDestination *outbox_destinations_of_route(OutboxRelay *relay, const OutboxRoute *route);

/* What schedule.h offers for one schedule. */
extern ScheduleCounts outbox_destinations_counts(const OutboxRelay *relay);
extern int64 outbox_destinations_next_timer(const OutboxRelay *relay);
extern void outbox_destinations_resume(OutboxRelay *relay, uint64 pauses);
extern int64 outbox_destinations_unread_from(const OutboxRelay *relay);

#endif /* OUTBOX_DESTINATION_H */
