/*
 * lock_together.c
 *	  Locks several relations, and makes no other transaction the victim of a deadlock.
 *
 * Applications lock a table and its partitions, or our views and tables, in any
 * order, so no order of ours is safe. PostgreSQL's victim is the process that looks
 * for a deadlock while the cycle exists, and each looks once, after deadlock_timeout.
 * So while we hold a lock, we look at once, and stop waiting before the others look.
 * Then we release our locks, and begin again with the relation that we could not get.
 */
#include "control/lock_together.h"

#include "access/xact.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/resowner.h"
#include "utils/timestamp.h"

#include "log/catalog.h"

#define PAUSE_MS 10
#define GIVE_UP_MS 20000

typedef struct Wait
{
	Oid relation;
	LOCKMODE mode;
	TimestampTz deadline; /* that of the caller's lock_timeout, or 0 */
	int64 usual_check_ms; /* the deadlock_timeout of other sessions */
	int64 check_ms; /* the deadlock_timeout of this wait */
	int64 limit_ms; /* its lock_timeout, or 0 */
} Wait;

static void
report_busy(const Wait *wait, int sqlstate, const char *message)
{
	ereport(ERROR,
			(errcode(sqlstate),
			 errmsg_internal("%s", message),
			 errdetail("Other transactions kept this one from locking %s.",
					   DatumGetCString(DirectFunctionCall1(regclassout, ObjectIdGetDatum(wait->relation)))),
			 errhint("Repeat the command in a transaction of its own, when the application is quieter or paused. "
					 "See docs/lifecycle.md, \"Locks\".")));
}

static void
lock_with_limits(void *arg)
{
	const Wait *wait = arg;
	int64 left_ms = Max(TimestampDifferenceMilliseconds(GetCurrentTimestamp(), wait->deadline), 1);
	int64 limit_ms = wait->deadline != 0 && (wait->limit_ms == 0 || left_ms < wait->limit_ms) ? left_ms : wait->limit_ms;
	int level = NewGUCNestLevel();

	(void) set_config_option("deadlock_timeout", psprintf(INT64_FORMAT, wait->check_ms), PGC_SUSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	(void) set_config_option("lock_timeout", psprintf(INT64_FORMAT, limit_ms), PGC_SUSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	LockRelationOid(wait->relation, wait->mode);
	/* The timeout may have passed just as the lock was granted. */
	CHECK_FOR_INTERRUPTS();
	AtEOXact_GUC(true, level);
}

/* Returns 0 with the lock, or the SQLSTATE of a deadlock or a timeout. It raises an error after the caller's deadline. */
static int
await_lock(Wait *wait)
{
	ErrorData *error = outbox_try(lock_with_limits, wait);
	int sqlstate = error == NULL ? 0 : error->sqlerrcode;

	if (error == NULL)
		return 0;
	if (sqlstate != ERRCODE_T_R_DEADLOCK_DETECTED && sqlstate != ERRCODE_LOCK_NOT_AVAILABLE)
		ReThrowError(error);
	FreeErrorData(error);
	if (wait->deadline != 0 && GetCurrentTimestamp() >= wait->deadline)
		report_busy(wait, ERRCODE_LOCK_NOT_AVAILABLE, "canceling statement due to lock timeout");
	return sqlstate;
}

/*
 * Limits the next wait, so that it is over before a new waiter looks for a deadlock, or a writer that waits already.
 * Returns whether our transaction holds a lock for which an application may come to wait.
 */
static bool
limit_wait(Wait *wait)
{
	LockData *locks = GetLockStatusData();
	int64 longest_wait = 0;
	bool holds_any = false;

	for (const LockInstanceData *lock = locks->locks; lock < locks->locks + locks->nelements; lock++)
	{
		const PGPROC *waiter = lock->waitLockMode != NoLock ? BackendPidGetProc(lock->pid) : NULL;
		int64 waited = TimestampDifferenceMilliseconds(lock->waitStart, GetCurrentTimestamp());

		if (waiter != NULL && TransactionIdIsValid(waiter->xid) && waited < wait->usual_check_ms * 11 / 10)
			longest_wait = Max(longest_wait, waited);
		if (lock->pid == MyProcPid && lock->locktag.locktag_type == LOCKTAG_RELATION)
			holds_any |= lock->locktag.locktag_field2 >= FirstNormalObjectId && lock->holdMask >= LOCKBIT_ON(RowShareLock);
	}
	pfree(locks->locks);
	pfree(locks);
	wait->limit_ms = Max(wait->usual_check_ms * 3 / 4 - longest_wait, PAUSE_MS);
	return holds_any;
}

/*
 * Waits for the first relation as long as it takes. The transaction's earlier locks cannot be released, so with those it
 * looks for a deadlock again and again. That costs its place in the queue, so it ends when the present holders have gone.
 */
static void
lock_first(Wait *wait)
{
	LOCKTAG tag;
	int count;
	VirtualTransactionId *holders;

	SET_LOCKTAG_RELATION(tag, MyDatabaseId, wait->relation);
	holders = GetLockConflicts(&tag, wait->mode, &count);
	for (int sqlstate = -1; sqlstate != 0;)
	{
		bool holds_any = limit_wait(wait);

		while (count > 0 && VirtualXactLock(holders[count - 1], false))
			count--;
		/* A deadlock ends the call here, so the other side gets time to give way, as a backfill does. */
		wait->check_ms = wait->limit_ms / 3;
		if (!holds_any || count == 0)
			wait->limit_ms = 0;
		sqlstate = await_lock(wait);
		if (sqlstate == ERRCODE_T_R_DEADLOCK_DETECTED)
			report_busy(wait, sqlstate, "deadlock detected");
	}
	pfree(holders);
}

/* Returns whether a short wait has got the lock. One that another waiter has cut short is repeated. */
static bool
lock_further(Wait *wait)
{
	TimestampTz until = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), 2 * wait->usual_check_ms);
	int sqlstate;

	wait->check_ms = 1;
	do
	{
		(void) limit_wait(wait);
		sqlstate = await_lock(wait);
	} while (sqlstate == ERRCODE_LOCK_NOT_AVAILABLE && wait->limit_ms < wait->usual_check_ms * 3 / 4 && GetCurrentTimestamp() < until);
	return sqlstate == 0;
}

/* Takes all locks or none. After a failure, the wait names the relation that is in use. */
static bool
lock_all(List *relations, Wait *wait)
{
	for (int held = 0; held < list_length(relations); held++)
	{
		wait->relation = list_nth_oid(relations, held);
		if (ConditionalLockRelationOid(wait->relation, wait->mode))
			continue;
		if (held == 0)
			lock_first(wait);
		else if (!lock_further(wait))
		{
			while (held > 0)
				UnlockRelationOid(list_nth_oid(relations, --held), wait->mode);
			return false;
		}
	}
	return true;
}

void
outbox_lock_together(List *relations, LOCKMODE mode)
{
	ResourceOwner caller = CurrentResourceOwner;
	TimestampTz start = GetCurrentTimestamp();
	TimestampTz longest_try = 0;
	Wait wait = {.mode = mode, .usual_check_ms = strtoi64(GetConfigOptionResetString("deadlock_timeout"), NULL, 10)};

	wait.deadline = LockTimeout == 0 ? 0 : TimestampTzPlusMilliseconds(start, LockTimeout);
	/* A subtransaction hands its locks to this owner, and only their owner can release them. */
	CurrentResourceOwner = CurTransactionResourceOwner;
	for (TimestampTz try_start = start; !lock_all(relations, &wait); try_start = GetCurrentTimestamp())
	{
		/* The longest try does not count, because it may have waited for one long transaction. */
		longest_try = Max(longest_try, GetCurrentTimestamp() - try_start);
		if (wait.deadline == 0 && TimestampDifferenceExceeds(start + longest_try, GetCurrentTimestamp(), GIVE_UP_MS))
			report_busy(&wait, ERRCODE_LOCK_NOT_AVAILABLE, "could not obtain all locks at the same time");
		relations = lcons_oid(wait.relation, list_delete_oid(relations, wait.relation));
		/* Those who have waited for us go first. */
		pg_usleep(PAUSE_MS * 1000L);
	}
	CurrentResourceOwner = caller;
}
