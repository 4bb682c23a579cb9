/*
 * consumers.c
 *	  A database's subscriptions and their consumers in shared memory.
 */
#include "runtime/consumers.h"

#include "storage/latch.h"

#include "runtime/compat.h"

static void
init_subscription(OutboxSubscription *subscription)
{
	pg_atomic_init_u32(&subscription->pid, 0);
	pg_atomic_init_u32(&subscription->procno, 0);
	pg_atomic_init_u32(&subscription->must_leave, 0);
	pg_atomic_init_u32(&subscription->asked, 0);
	pg_atomic_init_u32(&subscription->died, 0);
	pg_atomic_init_u64(&subscription->applied, 0);
	pg_atomic_init_u64(&subscription->duplicates, 0);
	pg_atomic_init_u64(&subscription->failures, 0);
	pg_atomic_init_u64(&subscription->parked, 0);
	pg_atomic_init_u64(&subscription->held, 0);
	pg_atomic_init_u64(&subscription->pending, 0);
	pg_atomic_init_u64(&subscription->alive_at, 0);
}

Size
outbox_consumers_shmem_size(void)
{
	return sizeof(OutboxSubscriptions);
}

void
outbox_consumers_shmem_init(OutboxDatabase *database, void *memory)
{
	database->consumers = memory;
	pg_atomic_init_u32(&database->consumers->subscription_changes, 0);
	pg_atomic_init_u32(&database->consumers->subscriptions_read, 0);
	pg_atomic_init_u32(&database->consumers->parked_changes, 0);
	pg_atomic_init_u32(&database->consumers->bridge_pid, 0);
	pg_atomic_init_u32(&database->consumers->bridge_failed, 0);
	for (int i = 0; i < OUTBOX_SUBSCRIPTIONS; i++)
		init_subscription(&database->consumers->subscriptions[i]);
}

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
