/*
 * shmem.c
 *	  Finds a database in shared memory, and wakes the launcher. It knows nothing
 *	  of the parts, of tables or of NATS.
 */
#include "postgres.h"

#include "miscadmin.h"
#include "storage/latch.h"

#include "runtime/compat.h"
#include "runtime/extension.h"
#include "runtime/shmem.h"

OutboxShared *outbox_shared = NULL;

/* The slot of a database, or NULL. The caller holds OutboxShared.lock in any mode. */
OutboxDatabase *
outbox_shmem_find_locked(Oid dboid)
{
	for (int i = 0; i < outbox_shared->database_count; i++)
	{
		if (outbox_shared->databases[i].dboid == dboid)
			return &outbox_shared->databases[i];
	}
	return NULL;
}

/* For what makes no sense without the library preloaded. */
void
outbox_shmem_require(void)
{
	if (outbox_shared == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("the library \"%s\" is not preloaded", OUTBOX_EXTENSION),
				 errhint("Add it to \"shared_preload_libraries\" and restart the server. See docs/failures.md, \"Library not preloaded\".")));
}

/* The slot of a database, or NULL when it has none or the library is not preloaded. */
OutboxDatabase *
outbox_shmem_find(Oid dboid)
{
	OutboxDatabase *database;

	if (outbox_shared == NULL)
		return NULL;
	LWLockAcquire(&outbox_shared->lock, LW_SHARED);
	database = outbox_shmem_find_locked(dboid);
	LWLockRelease(&outbox_shared->lock);
	return database;
}

void
outbox_shmem_wake_launcher(void)
{
	if (pg_atomic_read_u32(&outbox_shared->launcher_pid) != 0)
		SetLatch(outbox_proc_latch(pg_atomic_read_u32(&outbox_shared->launcher_procno)));
}

/* A counter that is raised when the database may have gained or lost the extension. Databases may share one. */
pg_atomic_uint32 *
outbox_shmem_hint(Oid dboid)
{
	return &outbox_shared->database_hints[dboid % OUTBOX_HINTS];
}

/* The kind of a worker by its bgw_type; OUTBOX_WORKER_KINDS for the launcher and for other extensions' workers. */
OutboxWorkerKind
outbox_worker_kind(const char *type)
{
	static const char *const types[OUTBOX_WORKER_KINDS] = {"outbox relay", "outbox cleaner", "outbox scout", "outbox consumer", "outbox replay", "outbox bridge"};
	int			kind = 0;

	while (kind < OUTBOX_WORKER_KINDS && strcmp(type, types[kind]) != 0)
		kind++;
	return kind;
}

/* Our processes are to stay out of this database for this backend's sake; InvalidOid: of none. */
void
outbox_give_way_set(Oid dboid)
{
	Oid		   *own = &outbox_shared->wanted[OUTBOX_MY_BACKEND_INDEX];

	LWLockAcquire(&outbox_shared->lock, LW_EXCLUSIVE);
	outbox_shared->wanted_count += (int) OidIsValid(dboid) - (int) OidIsValid(*own);
	*own = dboid;
	LWLockRelease(&outbox_shared->lock);
}

/* Whether a command wants the database's processes to stay away. For those that start. */
bool
outbox_give_way_is_due(Oid dboid)
{
	bool		is_due = false;

	LWLockAcquire(&outbox_shared->lock, LW_SHARED);
	for (int i = 0; outbox_shared->wanted_count > 0 && i < OUTBOX_BACKEND_COUNT && !is_due; i++)
		is_due = outbox_shared->wanted[i] == dboid;
	LWLockRelease(&outbox_shared->lock);
	return is_due;
}

/* How often this process has raised leave_calls by the next function. */
static volatile uint32 own_leave_calls = 0;

/* Tells the database's workers to go. The caller wakes them. */
void
outbox_shmem_call_to_leave(OutboxDatabase *database)
{
	pg_atomic_fetch_add_u32(&database->leave_calls, 1);
	own_leave_calls++;
}

/* Instead of leave_calls, for a worker that stays when it sends the others away. A signal handler may call this. */
uint32
outbox_shmem_leave_calls_of_others(OutboxDatabase *database)
{
	return pg_atomic_read_u32(&database->leave_calls) - own_leave_calls;
}
