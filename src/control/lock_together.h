/*
 * lock_together.h
 *	  Locks several relations, and makes no other transaction the victim of a deadlock.
 */
#ifndef OUTBOX_LOCK_TOGETHER_H
#define OUTBOX_LOCK_TOGETHER_H

#include "postgres.h"

#include "nodes/pg_list.h"
#include "storage/lockdefs.h"

/*
 * The list of OIDs is in the most likely order of other transactions. The locks last until the transaction ends.
 * It raises an error if it cannot get them all. The caller's lock_timeout limits the whole call.
 */
extern void outbox_lock_together(List *relations, LOCKMODE mode);

/*
 * Runs work, whose waits for locks look for a deadlock every 10 ms, from delay_ms on. So it is this transaction that
 * fails. The checks end with the work, and so do the settings that it has changed with GUC_ACTION_SAVE.
 */
extern void outbox_with_deadlock_checks(void (*work)(void *), void *arg, int64 delay_ms);

#endif /* OUTBOX_LOCK_TOGETHER_H */
