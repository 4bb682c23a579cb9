/*
 * consumers.c
 *	  A database's subscriptions and their consumers in shared memory.
 */
#include "runtime/consumers.h"

#include "storage/latch.h"

#include "runtime/compat.h"

void
outbox_consumers_shmem_reset(OutboxDatabase *database)
{
	for (int i = 0; i < OUTBOX_SUBSCRIPTIONS; i++)
	{
		database->consumers->subscriptions[i].id = 0;
		database->consumers->subscriptions[i].wanted = false;
	}
}

/* Wakes the consumers of a database. Safe in commit callbacks. */
void
outbox_shmem_wake_consumers(OutboxDatabase *database)
{
	for (int i = 0; i < OUTBOX_SUBSCRIPTIONS; i++)
	{
		OutboxSubscription *subscription = &database->consumers->subscriptions[i];

		if (pg_atomic_read_u32(&subscription->pid) != 0)
			SetLatch(outbox_proc_latch(pg_atomic_read_u32(&subscription->procno)));
	}
}
