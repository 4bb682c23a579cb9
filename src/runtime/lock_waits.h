/*
 * lock_waits.h
 *	  Keeps a worker that cannot get a lock from holding on to its place.
 */
#ifndef OUTBOX_LOCK_WAITS_H
#define OUTBOX_LOCK_WAITS_H

#include "postgres.h"

#include "runtime/shmem.h"

/* In a worker. */
extern void outbox_lock_waits_begin(Oid dboid);
extern void outbox_lock_waits_allow_cancel(bool allow);
extern void outbox_lock_waits_limit(bool limit);
extern bool outbox_lock_waits_timed_out(void);

/* In the launcher, and for outbox.health(). */
extern OutboxAwaitedLock outbox_lock_waits_get(OutboxDatabase *database, OutboxWorkerKind kind);
extern int64 outbox_lock_waits_check(OutboxDatabase *database, int64 now);

/* In a session that waits for a worker. */
extern bool outbox_lock_waits_for_me(OutboxWorkerKind kind);

#endif /* OUTBOX_LOCK_WAITS_H */
