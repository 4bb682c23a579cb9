/*
 * lock_together.c
 *	  Locks several relations, and makes no other transaction the victim of a deadlock.
 *
 * Applications lock a table and its partitions, or our views and tables, in any
 * order, so no order of ours is safe. PostgreSQL's victim is the first process that
 * looks for a deadlock while the cycle exists, and each looks once, after
 * deadlock_timeout. So our transaction looks all the time. If it finds one here, it
 * releases its locks, and begins again with the relation that it could not get.
 */
#include "control/lock_together.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_class.h"
#include "catalog/pg_inherits.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/resowner.h"
#include "utils/timeout.h"
#include "utils/timestamp.h"

#include "runtime/compat.h"

#define PAUSE_MS 10
#define CHECK_MS 10

PG_FUNCTION_INFO_V1(outbox_lock_table);

static TimeoutId check_timer = MAX_TIMEOUTS;

static void
set_local(const char *name, int64 value, GucAction action)
{
	(void) set_config_option(name, psprintf("%lld", (long long) value), PGC_SUSET, PGC_S_SESSION, action, true, 0, false);
}

/* A signal handler. */
static void
check_for_deadlock(void)
{
	if (MyProc->waitLock != NULL)
		CheckDeadLockAlert();
}

static void
stop_checks(void *unused)
{
	disable_timeout(check_timer, false);
}

/* They go on until the transaction ends, because until then the application waits for its locks. */
static void
start_checks(int64 delay_ms)
{
	if (check_timer == MAX_TIMEOUTS)
		check_timer = RegisterTimeout(USER_TIMEOUT, check_for_deadlock);
	if (!get_timeout_active(check_timer))
	{
		MemoryContextCallback *at_end = MemoryContextAllocZero(TopTransactionContext, sizeof(MemoryContextCallback));

		at_end->func = stop_checks;
		MemoryContextRegisterResetCallback(TopTransactionContext, at_end);
	}
	enable_timeout_every(check_timer, TimestampTzPlusMilliseconds(GetCurrentTimestamp(), delay_ms), CHECK_MS);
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

/* Leaves the index of the relation that it waits for in *at. */
static void
lock_in_order(List *relations, LOCKMODE mode, TimestampTz deadline, volatile int *at)
{
	int level = NewGUCNestLevel();

	for (*at = 0; *at < list_length(relations); (*at)++)
	{
		if (ConditionalLockRelationOid(list_nth_oid(relations, *at), mode))
			continue;
		if (deadline != 0)
			set_local("lock_timeout", Max(TimestampDifferenceMilliseconds(GetCurrentTimestamp(), deadline), 1), GUC_ACTION_SAVE);
		/* A deadlock at the first relation ends the call, so the other side gets time to give way, as a backfill does. */
		start_checks(*at == 0 ? patience() : 1);
		LockRelationOid(list_nth_oid(relations, *at), mode);
	}
	AtEOXact_GUC(true, level);
}

/* Returns the relation that is in use, or InvalidOid with all locks. deadline: that of the caller's lock_timeout, or 0. */
static Oid
try_to_lock(List *relations, LOCKMODE mode, TimestampTz deadline)
{
	MemoryContext caller = CurrentMemoryContext;
	ResourceOwner owner = CurrentResourceOwner;
	volatile int at = 0;

	BeginInternalSubTransaction(NULL);
	PG_TRY();
	{
		lock_in_order(relations, mode, deadline, &at);
		ReleaseCurrentSubTransaction();
	}
	PG_CATCH();
	{
		ErrorData *error;

		MemoryContextSwitchTo(caller);
		error = CopyErrorData();
		FlushErrorState();
		RollbackAndReleaseCurrentSubTransaction();
		MemoryContextSwitchTo(caller);
		CurrentResourceOwner = owner;
		/* A deadlock at the first relation is over a lock that the transaction held before. */
		if (error->sqlerrcode != ERRCODE_T_R_DEADLOCK_DETECTED || at == 0)
			ReThrowError(error);
		FreeErrorData(error);
	}
	PG_END_TRY();
	MemoryContextSwitchTo(caller);
	CurrentResourceOwner = owner;
	return at < list_length(relations) ? list_nth_oid(relations, at) : InvalidOid;
}

void
outbox_lock_together(List *relations, LOCKMODE mode)
{
	TimestampTz deadline = LockTimeout == 0 ? 0 : TimestampTzPlusMilliseconds(GetCurrentTimestamp(), LockTimeout);
	Oid busy;

	/* PostgreSQL would log each check. */
	set_local("log_lock_waits", false, GUC_ACTION_LOCAL);
	while (OidIsValid(busy = try_to_lock(relations, mode, deadline)))
	{
		relations = lcons_oid(busy, list_delete_oid(relations, busy));
		/* Those who have waited for us go first. */
		(void) WaitLatch(MyLatch, WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, PAUSE_MS, PG_WAIT_EXTENSION);
		CHECK_FOR_INTERRUPTS();
	}
	start_checks(CHECK_MS);
}

/* A statement locks a view before it enqueues, and enqueue locks the sequence before the tables. */
void
outbox_lock_extension(Oid sequence)
{
	Oid schema = get_rel_namespace(sequence);
	Relation classes = table_open(RelationRelationId, AccessShareLock);
	SysScanDesc scan = systable_beginscan(classes, InvalidOid, false, NULL, 0, NULL);
	List *views = NIL;
	List *tables = NIL;
	HeapTuple tuple;

	while ((tuple = systable_getnext(scan)) != NULL)
	{
		Form_pg_class class = (Form_pg_class) GETSTRUCT(tuple);

		if (class->relnamespace == schema && class->relkind == RELKIND_VIEW)
			views = lappend_oid(views, class->oid);
		else if (class->relnamespace == schema && class->relkind == RELKIND_RELATION)
			tables = lappend_oid(tables, class->oid);
	}
	systable_endscan(scan);
	table_close(classes, AccessShareLock);
	list_sort(views, list_oid_cmp);
	list_sort(tables, list_oid_cmp);
	outbox_lock_together(list_concat(lappend_oid(views, sequence), tables), AccessExclusiveLock);
}

/* outbox.lock_table_tree(target regclass, mode integer), with a mode of storage/lockdefs.h */
Datum
outbox_lock_table(PG_FUNCTION_ARGS)
{
	Oid target = PG_GETARG_OID(0);
	LOCKMODE mode = PG_GETARG_INT32(1);

	PreventCommandDuringRecovery("outbox.lock_table()");
	if (mode < AccessShareLock || mode > AccessExclusiveLock)
		ereport(ERROR, (errcode(ERRCODE_INVALID_PARAMETER_VALUE), errmsg("there is no lock mode %d", mode)));
	if (get_rel_relkind(target) != RELKIND_RELATION && get_rel_relkind(target) != RELKIND_PARTITIONED_TABLE)
		ereport(ERROR,
				(errcode(ERRCODE_WRONG_OBJECT_TYPE),
				 errmsg("%s is not a table", DatumGetCString(DirectFunctionCall1(regclassout, ObjectIdGetDatum(target)))),
				 errhint("Give a table or a partitioned table.")));
	if (!outbox_owns_table(target, GetUserId()))
		aclcheck_error(ACLCHECK_NOT_OWNER, OBJECT_TABLE, get_rel_name(target));
	outbox_lock_together(find_all_inheritors(target, NoLock, NULL), mode);
	PG_RETURN_VOID();
}
