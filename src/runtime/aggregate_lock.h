/*
 * aggregate_lock.h
 *	  Serialises transactions that enqueue for the same aggregate, until their
 *	  end, so that within an aggregate position order is commit order.
 */
#ifndef OUTBOX_AGGREGATE_LOCK_H
#define OUTBOX_AGGREGATE_LOCK_H

#include "access/transam.h"

/* A moment of the current transaction. */
typedef struct OutboxLockMark
{
	int			held;
	uint64		number;
} OutboxLockMark;

extern Size outbox_aggregate_lock_shmem_size(void);
extern void outbox_aggregate_lock_shmem_init(int tranche);

extern bool outbox_aggregate_lock_acquire(const uint64 *keys, int count,
										  const char *(*describe)(void *arg, int index), void *arg);
extern bool outbox_aggregate_lock_try(uint64 key, bool wait);
extern bool outbox_aggregate_lock_borrow(uint64 key);
extern bool outbox_aggregate_lock_has_room(void);
extern void outbox_aggregate_lock_give_back(uint64 key, bool keep);
extern OutboxLockMark outbox_aggregate_lock_mark(void);
extern bool outbox_aggregate_lock_overtaken(OutboxLockMark mark);
extern int64 outbox_aggregate_lock_note_event(uint64 key, int64 position);
extern bool outbox_aggregate_lock_has_event(uint64 key);
extern bool outbox_aggregate_lock_has_any_event(void);
extern void outbox_aggregate_lock_release_all(void);
extern void outbox_aggregate_lock_release_from(TransactionId aborted);
extern void outbox_aggregate_lock_leave(void);
extern void outbox_aggregate_lock_restore(uint64 key, FullTransactionId holder);
extern void outbox_aggregate_lock_sweep(void);

#ifdef USE_ASSERT_CHECKING
extern bool outbox_aggregate_lock_held_if_enqueued(void);
#endif

#endif							/* OUTBOX_AGGREGATE_LOCK_H */
