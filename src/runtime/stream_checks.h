/*
 * stream_checks.h
 *	  Tells retention which streams a database's relays cannot check for a loss.
 */
#ifndef OUTBOX_STREAM_CHECKS_H
#define OUTBOX_STREAM_CHECKS_H

#include "runtime/relays.h"

/* Replaces the list. A relay calls this in each round. */
extern void outbox_stream_checks_report(OutboxDatabase *database, const char *const *unchecked, int count);

/* Makes the state of all streams unknown, until the next report. */
extern void outbox_stream_checks_forget(OutboxDatabase *database);

#endif /* OUTBOX_STREAM_CHECKS_H */
