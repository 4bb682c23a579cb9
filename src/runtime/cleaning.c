/*
 * cleaning.c
 *	  A database's cleaner in shared memory: which process it is, and when the next
 *	  one is due.
 */
#include "runtime/cleaning.h"

Size
outbox_cleaning_shmem_size(void)
{
	return sizeof(OutboxCleaning);
}

void
outbox_cleaning_shmem_init(OutboxDatabase *database, void *memory)
{
	database->cleaning = memory;
	pg_atomic_init_u32(&database->cleaning->cleaner_pid, 0);
	pg_atomic_init_u64(&database->cleaning->clean_at, 0);
	pg_atomic_init_u64(&database->cleaning->clock_stored, 0);
	pg_atomic_init_u64(&database->cleaning->inbox_clean_at, 0);
}
