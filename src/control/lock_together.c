/*
 * lock_together.c
 *	  Locks several relations, and makes no other transaction the victim of a deadlock.
 *
 * Applications lock a table and its partitions, or our views and tables, in any
 * order, so no order of ours is safe. PostgreSQL's victim is the first process that
 * looks for a deadlock while the cycle exists, and each looks once, after
 * deadlock_timeout. So we look all the time while we wait. If we find one, we release
 * our locks, and begin again with the relation that we could not get.
 *
 * Short waits would need no timer. But each timeout lets in those who have queued behind
 * us, so beside transactions of a second we would never get our turn.
 */
#include "control/lock_together.h"

#include "miscadmin.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/timeout.h"
#include "utils/timestamp.h"

#include "log/catalog.h"

#define PAUSE_MS 10
#define CHECK_MS 10

/* It gives up after so long and so many deadlocks. Either alone could be reached by ordinary waiting or bad luck. */
#define GIVE_UP_MS 20000
#define GIVE_UP_DEADLOCKS 10

typedef struct Attempt
{
	List *relations;
	LOCKMODE mode;
	TimestampTz deadline; /* that of the caller's lock_timeout, or 0 */
	int at; /* the index of the relation that it waits for */
} Attempt;

static void
set_saved(const char *name, int64 value)
{
	(void) set_config_option(name, psprintf(INT64_FORMAT, value), PGC_SUSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
}

/* A signal handler. */
static void
check_for_deadlock(void)
{
	if (MyProc->waitLock != NULL)
		CheckDeadLockAlert();
}

void
outbox_with_deadlock_checks(void (*work)(void *), void *arg, int64 delay_ms)
{
	static TimeoutId timer = MAX_TIMEOUTS;
	int level = NewGUCNestLevel();

	if (timer == MAX_TIMEOUTS)
		timer = RegisterTimeout(USER_TIMEOUT, check_for_deadlock);
	/* PostgreSQL would log each check. */
	set_saved("log_lock_waits", false);
	enable_timeout_every(timer, TimestampTzPlusMilliseconds(GetCurrentTimestamp(), delay_ms), CHECK_MS);
	PG_TRY();
	{
		work(arg);
	}
	PG_FINALLY();
	{
		disable_timeout(timer, false);
	}
	PG_END_TRY();
	AtEOXact_GUC(true, level);
}

/* How long a deadlock may last before we look: a fourth of deadlock_timeout, or less if another waiter looks soon. */
static int64
patience(void)
{
	int64 longest_wait = 0;
	LockData *locks = GetLockStatusData();
	TimestampTz now = GetCurrentTimestamp();
	int64 check_after = strtoi64(GetConfigOptionResetString("deadlock_timeout"), NULL, 10);

	for (const LockInstanceData *lock = locks->locks; lock < locks->locks + locks->nelements; lock++)
	{
		int64 waited = TimestampDifferenceMilliseconds(lock->waitStart, now);

		if (lock->waitLockMode != NoLock && waited < check_after + check_after / 10)
			longest_wait = Max(longest_wait, waited);
	}
	pfree(locks->locks);
	return Max(check_after / 4 - longest_wait / 2, 1);
}

static void
await_lock(void *arg)
{
	const Attempt *attempt = arg;

	if (attempt->deadline != 0)
		set_saved("lock_timeout", Max(TimestampDifferenceMilliseconds(GetCurrentTimestamp(), attempt->deadline), 1));
	LockRelationOid(list_nth_oid(attempt->relations, attempt->at), attempt->mode);
}

static void
lock_in_order(void *arg)
{
	Attempt *attempt = arg;

	for (attempt->at = 0; attempt->at < list_length(attempt->relations); attempt->at++)
	{
		/* A deadlock at the first relation ends the call, so the other side gets time to give way, as a backfill does. */
		if (!ConditionalLockRelationOid(list_nth_oid(attempt->relations, attempt->at), attempt->mode))
			outbox_with_deadlock_checks(await_lock, attempt, attempt->at == 0 ? patience() : 1);
	}
}

static void
report_busy(Oid relation, int sqlstate, const char *message)
{
	ereport(ERROR,
			(errcode(sqlstate),
			 errmsg_internal("%s", message),
			 errdetail("Other transactions kept this one from locking %s.", DatumGetCString(DirectFunctionCall1(regclassout, ObjectIdGetDatum(relation)))),
			 errhint("Repeat the command in a transaction of its own, when the application is quieter or paused. See docs/schema-migrations.md, \"Locks\".")));
}

void
outbox_lock_together(List *relations, LOCKMODE mode)
{
	Attempt attempt = {relations, mode, LockTimeout == 0 ? 0 : TimestampTzPlusMilliseconds(GetCurrentTimestamp(), LockTimeout)};
	TimestampTz first_deadlock = 0;
	ErrorData *error;

	for (int deadlocks = 1; (error = outbox_try(lock_in_order, &attempt)) != NULL; deadlocks++)
	{
		Oid busy = list_nth_oid(attempt.relations, attempt.at);
		TimestampTz now = GetCurrentTimestamp();

		if (error->sqlerrcode != ERRCODE_T_R_DEADLOCK_DETECTED && error->sqlerrcode != ERRCODE_LOCK_NOT_AVAILABLE)
			ReThrowError(error);
		/* A deadlock at the first relation is over a lock that the transaction held before. */
		if (error->sqlerrcode == ERRCODE_LOCK_NOT_AVAILABLE || attempt.at == 0)
			report_busy(busy, error->sqlerrcode, error->message);
		first_deadlock = first_deadlock == 0 ? now : first_deadlock;
		if (attempt.deadline == 0 && deadlocks >= GIVE_UP_DEADLOCKS && TimestampDifferenceExceeds(first_deadlock, now, GIVE_UP_MS))
			report_busy(busy, ERRCODE_LOCK_NOT_AVAILABLE, "could not obtain all locks at the same time");
		FreeErrorData(error);
		attempt.relations = lcons_oid(busy, list_delete_oid(attempt.relations, busy));
		/* Those who have waited for us go first. */
		pg_usleep(PAUSE_MS * 1000L);
	}
}
