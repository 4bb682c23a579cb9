/*
 * lastval.h
 *	  Keeps lastval() from returning the position of an event.
 */
#ifndef OUTBOX_LASTVAL_H
#define OUTBOX_LASTVAL_H

#include "postgres.h"

#include "log/catalog.h"

/* Call this after a position was drawn. lastval() then fails until the session draws from another sequence. */
extern void outbox_lastval_hide(const OutboxCatalog *catalog);

/*
 * Call this when an expression that calls the function is prepared for execution. For lastval(), it raises the error
 * for those roles that PostgreSQL would let through.
 */
extern void outbox_lastval_note_call(Oid function);

#endif /* OUTBOX_LASTVAL_H */
