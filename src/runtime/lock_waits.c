/*
 * lock_waits.c
 *	  Keeps a worker that cannot get a lock from holding on to its place.
 *
 * Workers run with a lock_timeout, whose error ends them. Such a worker leaves the
 * lock's tag in shared memory, where outbox.health() finds it. The launcher starts
 * no worker of that kind in that database until the lock is available. So a locked
 * database takes no worker from the others, and its relay does not send the same
 * events again and again without being able to record them.
 *
 * OutboxDatabase.status_lock guards OutboxDatabase.awaited.
 */
#include "runtime/lock_waits.h"

#include "catalog/pg_authid.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "storage/ipc.h"
#include "storage/proc.h"
#include "tcop/tcopprot.h"
#include "utils/guc.h"
#include "utils/timeout.h"

#include "runtime/clock.h"
#include "runtime/compat.h"
#include "runtime/replayers.h"

#define WORKER_LOCK_TIMEOUT "1s"

/* The launcher tries an awaited lock at this interval. */
#define PAUSE_US INT64CONST(500000)

static volatile sig_atomic_t is_cancellable;
static volatile sig_atomic_t is_limited;
static volatile sig_atomic_t has_timed_out;
static OutboxAwaitedLock awaited;

/* PostgreSQL delivers a lock timeout as SIGINT, like pg_cancel_backend(), which most workers must ignore. */
static void
handle_cancel(SIGNAL_ARGS)
{
	const LOCK *lock = is_limited && get_timeout_indicator(LOCK_TIMEOUT, false) && MyProc != NULL ? MyProc->waitLock : NULL;

	if (lock != NULL)
	{
		awaited.tag = lock->tag;
		/* To take an AccessExclusiveLock on a relation, the launcher would need a transaction. */
		awaited.mode = Min(MyProc->waitLockMode, ExclusiveLock);
		has_timed_out = true;
	}
	if (lock != NULL || is_cancellable)
		StatementCancelHandler(postgres_signal_arg);
}

/* A database that has no place in shared memory yet is tried again like after any other failure. */
static void
leave(int code, Datum dboid)
{
	OutboxDatabase *database = has_timed_out ? outbox_shmem_find(DatumGetObjectId(dboid)) : NULL;
	OutboxWorkerKind kind = outbox_worker_kind(MyBgworkerEntry->bgw_type);

	/* The launcher sends only one scout to look for the extension, unless it gets a hint. */
	if (has_timed_out && kind == OUTBOX_WORKER_SCOUT)
		pg_atomic_fetch_add_u32(outbox_shmem_hint(DatumGetObjectId(dboid)), 1);
	if (database == NULL)
		return;
	awaited.since = outbox_clock_now();
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	database->awaited[kind] = awaited;
	LWLockRelease(&database->status_lock);
	outbox_shmem_wake_launcher();
}

/* Call this before connecting, which takes locks too. */
void
outbox_lock_waits_begin(Oid dboid)
{
	pqsignal(SIGINT, handle_cancel);
	before_shmem_exit(leave, ObjectIdGetDatum(dboid));
	outbox_lock_waits_limit(true);
}

/* A worker ignores a cancel, except while it allows one here. The caller must then catch the error. */
void
outbox_lock_waits_allow_cancel(bool allow)
{
	is_cancellable = allow;
	if (!allow)
		QueryCancelPending = false;
}

/* Without the limit, the lock_timeout of the worker's role applies. */
void
outbox_lock_waits_limit(bool limit)
{
	/* SetConfigOption() would ask for the current user, and a worker has none before it connects. */
	(void) set_config_option_ext("lock_timeout", limit ? WORKER_LOCK_TIMEOUT : NULL, PGC_SUSET, PGC_S_SESSION,
								 BOOTSTRAP_SUPERUSERID, GUC_ACTION_SET, true, 0, false);
	is_limited = limit;
}

/* Code that catches errors must let the worker end if this is true. */
bool
outbox_lock_waits_timed_out(void)
{
	return has_timed_out;
}

OutboxAwaitedLock
outbox_lock_waits_get(OutboxDatabase *database, OutboxWorkerKind kind)
{
	OutboxAwaitedLock lock;

	LWLockAcquire(&database->status_lock, LW_SHARED);
	lock = database->awaited[kind];
	LWLockRelease(&database->status_lock);
	return lock;
}

/* Whether a worker of this kind has left this database because of a lock that the current transaction holds. */
bool
outbox_lock_waits_for_me(OutboxWorkerKind kind)
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);
	OutboxAwaitedLock lock;

	if (database == NULL)
		return false;
	lock = outbox_lock_waits_get(database, kind);
	for (LOCKMODE mode = AccessShareLock; lock.since != 0 && mode <= AccessExclusiveLock; mode++)
	{
		if (DoLockModesConflict(mode, lock.mode) && outbox_holds_lock(&lock.tag, mode))
			return true;
	}
	return false;
}

/* Forgets the awaited locks that are available again. Returns when to look again. */
int64
outbox_lock_waits_check(OutboxDatabase *database, int64 now)
{
	int64		next = PG_INT64_MAX;

	for (int kind = 0; kind < OUTBOX_WORKER_KINDS; kind++)
	{
		OutboxAwaitedLock lock = outbox_lock_waits_get(database, kind);

		if (lock.since == 0)
			continue;
		if (now - lock.since < PAUSE_US || LockAcquire(&lock.tag, lock.mode, true, true) == LOCKACQUIRE_NOT_AVAIL)
		{
			next = now + PAUSE_US;
			continue;
		}
		LockRelease(&lock.tag, lock.mode, true);
		LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
		database->awaited[kind].since = 0;
		LWLockRelease(&database->status_lock);
		if (kind == OUTBOX_WORKER_REPLAY)
			outbox_shmem_wake_replayers(database);
	}
	return next;
}
