/*
 * command_locks.h
 *	  Says which relations a command locks before it begins its work.
 */
#ifndef OUTBOX_COMMAND_LOCKS_H
#define OUTBOX_COMMAND_LOCKS_H

#include "postgres.h"

/* Each locks the sequence of positions too, which keeps writers and workers out until the transaction ends. */
extern void outbox_lock_for_update(void);
extern void outbox_lock_for_reset(void);
extern void outbox_lock_for_drop(void);
extern void outbox_lock_for_cascading_drop(void);

#endif /* OUTBOX_COMMAND_LOCKS_H */
