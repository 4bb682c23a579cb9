/*
 * replayers.c
 *	  A database's replay workers in shared memory.
 */
#include "runtime/replayers.h"

#include "storage/latch.h"

#include "runtime/compat.h"

/* There may be a replay to begin or to cancel. Safe in commit callbacks. */
void
outbox_shmem_wake_replayers(OutboxDatabase *database)
{
	pg_atomic_fetch_add_u32(&database->replayers->replay_calls, 1);
	for (int i = 0; i < OUTBOX_MAX_REPLAYERS; i++)
	{
		if (pg_atomic_read_u32(&database->replayers->replayers[i].pid) != 0)
			SetLatch(outbox_proc_latch(pg_atomic_read_u32(&database->replayers->replayers[i].procno)));
	}
	outbox_shmem_wake_launcher();
}
