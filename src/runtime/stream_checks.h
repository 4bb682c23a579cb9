/*
 * stream_checks.h
 *	  Tells retention which streams a database's relays cannot check for a loss.
 */
#ifndef OUTBOX_STREAM_CHECKS_H
#define OUTBOX_STREAM_CHECKS_H

#include "runtime/relays.h"

/* Replaces the list of the relay in this place, which calls this in each round. */
extern void outbox_stream_checks_report(OutboxDatabase *database, int place, const char *const *unchecked, int count);

/* Withdraws the last report of this place. */
extern void outbox_stream_checks_forget(OutboxDatabase *database, int place);

#endif /* OUTBOX_STREAM_CHECKS_H */
