/*
 * stray.h
 *	  Events whose subject is not among their stream's.
 */
#ifndef OUTBOX_STRAY_H
#define OUTBOX_STRAY_H

#include "relay/state.h"

extern bool outbox_stray_is_silent(const OutboxDestination *destination, const OutboxEvent *event);
extern bool outbox_stray_has_room(const OutboxDestination *destination, size_t byte_budget);
extern bool outbox_stray_note(OutboxDestination *destination, const OutboxEvent *event, BrokerOutcomeKind kind);

#endif /* OUTBOX_STRAY_H */
