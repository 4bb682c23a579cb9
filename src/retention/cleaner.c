/*
 * cleaner.c
 *	  The process that rotates the log's children and removes what is old, and
 *	  sweeps the inbox.
 *
 * A background worker that lives for one run: started by the launcher when
 * something is due in a database, or by outbox.purge(). It is none of the
 * relay's business, which must not stand still for a TRUNCATE. A session lock
 * sees to it that there is one per database; what it does is in retire.c, and
 * may be stopped anywhere. It says in shared memory when the next one is due, by
 * outbox_clock_now(), so that setting the system's clock doesn't move that time.
 */
#include "retention/cleaner.h"

#include "fmgr.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/lock.h"
#include "tcop/tcopprot.h"
#include "utils/guc.h"
#include "utils/memutils.h"

#include "log/database.h"
#include "log/standing.h"
#include "retention/inbox.h"
#include "retention/retire.h"
#include "runtime/call.h"
#include "runtime/children.h"
#include "runtime/cleaning.h"
#include "runtime/clock.h"
#include "runtime/compat.h"
#include "runtime/invalid_settings.h"
#include "runtime/extension.h"
#include "runtime/pool.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"
#include "runtime/worker.h"

PG_FUNCTION_INFO_V1(outbox_run_cleaner);

/* In pg_locks: locktype advisory, objsubid 104. */
#define LOCK_CLASS_CLEANER 104

/* So many ranges make up outbox.retention: the child that is about to go, and one to go on with, come to that. */
#define RANGES 6
#define MIN_RANGE_US INT64CONST(10000000)

/* When something is held up. */
#define MIN_RETRY_US INT64CONST(5000000)
#define MAX_RETRY_US INT64CONST(300000000)

/* outbox.purge() waits so long for transactions that hold the range it has just closed. */
#define SEAL_TRIES 20
#define SEAL_PAUSE_MS 50

static OutboxDatabase *my_database;

/* For outbox.purge(); NULL if the launcher has started this process. */
static OutboxAnswer *answer;

/* ---------------------------------------------------------------- the run */

static int64
retention_us(void)
{
	return outbox_retention * INT64CONST(1000000);
}

static int64
range_us(void)
{
	return Max(retention_us() / RANGES, MIN_RANGE_US);
}

static bool
seal(const OutboxRetention *retention, int child)
{
	for (int i = 1; !outbox_retire_seal(retention, child); i++)
	{
		if (!retention->on_demand || i == SEAL_TRIES)
			return false;
		outbox_worker_pause(SEAL_PAUSE_MS, OUTBOX_WAIT_EVENT("OutboxCleanerSeal"));
	}
	return true;
}

/* One closed child. Returns when to look at it again; PG_INT64_MAX: it has gone. */
static int64
clean_range(const OutboxRetention *retention, const OutboxRangeRow *range)
{
	int64		later = outbox_clock_now() + Min(Max(retention_us() / 100, MIN_RETRY_US), MAX_RETRY_US);
	int64		wait_us = 0;

	outbox_worker_check(0);
	if (outbox_config_forbids(OUTBOX_WORK_REMOVE, NULL))
		return later;
	if (!range->sealed && !seal(retention, range->child))
		return later;
	if (!outbox_retire(retention, range->child, &wait_us))
		return wait_us > 0 ? Max(outbox_clock_now() + wait_us, later) : later;
	ereport(LOG,
			(errmsg("outbox events of range %lld are removed", (long long) range->generation),
			 errdetail("See outbox.purges.")));
	return PG_INT64_MAX;
}

/*
 * Closes the current range if it is time for that, and goes through the closed
 * ones. Returns when to look again. That is never later than a range takes to
 * fill: an open transaction may commit, or a carried-over event become due.
 * Sets *removed if any has gone.
 */
static int64
pass(const OutboxRetention *retention, bool on_demand, bool *removed)
{
	OutboxRangeRow rows[OUTBOX_CHILDREN];
	int64		next = outbox_clock_now() + range_us();
	int			count;

	outbox_retire_rotate(retention, retention->now - range_us(), on_demand);
	if (!outbox_retire_begin(retention))
		return outbox_clock_now() + MAX_RETRY_US;
	count = outbox_retire_ranges(retention, rows);
	outbox_retire_commit();
	for (int i = 0; i < count; i++)
	{
		int64		again;

		if (rows[i].closed)
		{
			again = clean_range(retention, &rows[i]);
			*removed |= again == PG_INT64_MAX;
		}
		else
		{
			int64		left = rows[i].opened_at + range_us() - GetCurrentTimestamp();

			again = left > 0 ? outbox_clock_now() + Max(left, MIN_RETRY_US) : PG_INT64_MAX;
		}
		next = Min(next, again);
	}
	return next;
}

/* Does everything that can be done now. Returns when the next cleaner is due. */
static int64
clean(const OutboxRetention *retention, bool on_demand)
{
	bool		removed = false;
	int64		next = pass(retention, on_demand, &removed);

	/* There may have been no child to go on with before. */
	if (removed && on_demand)
		next = pass(retention, on_demand, &removed);
	if (removed)
		outbox_retire_sweep(retention);
	return outbox_retention < 0 ? PG_INT64_MAX : next;
}

/* Returns when the next cleaner is due. */
static int64
run_log(const OutboxCleanerOrder *order, OutboxRetention *retention)
{
	if (!order->on_demand && outbox_retention < 0)
		return PG_INT64_MAX;
	retention->run = order->on_demand ? order->run : retention->now;
	retention->before = order->on_demand ? order->before : retention->now - retention_us();
	if (outbox_dead_letter_retention >= 0)
		retention->dead_before = Min(retention->before, retention->now - outbox_dead_letter_retention * USECS_PER_SEC);
	return clean(retention, order->on_demand);
}

/* Sets retention->now. False: the extension is gone. */
static bool
record_clock(OutboxRetention *retention)
{
	if (!outbox_retire_begin(retention))
		return false;
	outbox_spi_run("SELECT outbox.record_clock()", 0, NULL, NULL);
	retention->now = DatumGetTimestampTz(outbox_spi_result(1, TimestampTzGetDatum(DT_NOBEGIN)));
	outbox_retire_commit();
	/* It may have stored a jump that no writer has seen, and the clock may return to the setting that they know. */
	pg_atomic_write_u64(&my_database->cleaning->clock_stored, 0);
	return retention->now != DT_NOBEGIN;
}

static void
run(const OutboxCleanerOrder *order, Oid sequence)
{
	OutboxRetention retention = {.database = my_database, .sequence = sequence, .on_demand = order->on_demand, .dead_before = DT_NOBEGIN};
	uint64		clean_at = pg_atomic_read_u64(&my_database->cleaning->clean_at);
	uint64		inbox_clean_at = pg_atomic_read_u64(&my_database->cleaning->inbox_clean_at);

	if (!record_clock(&retention))
		return;
	/* If somebody has called for another run meanwhile, that call stands. */
	if (order->log)
		(void) pg_atomic_compare_exchange_u64(&my_database->cleaning->clean_at, &clean_at, run_log(order, &retention));
	if (order->inbox)
	{
		int64		wait_us = outbox_inbox_sweep(&retention);

		(void) pg_atomic_compare_exchange_u64(&my_database->cleaning->inbox_clean_at, &inbox_clean_at, outbox_clock_now() + wait_us);
	}
}

/* -------------------------------------------------------------- the process */

static void
leave(int code, Datum arg)
{
	pg_atomic_write_u32(&my_database->children->retiring, 0);
	pg_atomic_write_u32(&my_database->cleaning->cleaner_pid, 0);
}

/* One at a time. The lock goes with the process. */
static bool
become_the_one(bool wait)
{
	LOCKTAG		tag;

	SET_LOCKTAG_ADVISORY(tag, MyDatabaseId, 0, 0, LOCK_CLASS_CLEANER);
	while (LockAcquire(&tag, ExclusiveLock, true, true) == LOCKACQUIRE_NOT_AVAIL)
	{
		if (!wait)
			return false;
		outbox_worker_pause(SEAL_PAUSE_MS, OUTBOX_WAIT_EVENT("OutboxCleanerSeal"));
	}
	pg_atomic_write_u32(&my_database->cleaning->cleaner_pid, MyProcPid);
	before_shmem_exit(leave, (Datum) 0);
	return true;
}

/* In a database that may not: nothing is due until that changes. */
static bool
is_forbidden(void)
{
	char		reason[OUTBOX_TEXT_SIZE];

	if (outbox_standing(reason) == OUTBOX_STANDING_GOOD)
		return false;
	pg_atomic_write_u64(&my_database->cleaning->clean_at, PG_INT64_MAX);
	pg_atomic_write_u64(&my_database->cleaning->inbox_clean_at, PG_INT64_MAX);
	return true;
}

/* The extension's life in this database; InvalidOid: it isn't there, or nothing may be done. */
static Oid
attach(void)
{
	Oid			sequence;

	my_database = outbox_database_begin_attach(&sequence);
	/* The caller has checked this, but may see changes that it has not committed. */
	if (my_database != NULL && answer != NULL)
		outbox_standing_require();
	if (my_database != NULL && (is_forbidden() || outbox_config_forbids(OUTBOX_WORK_REMOVE, NULL)))
		sequence = InvalidOid;
	outbox_database_end_attach();
	return sequence;
}

static void
work(const OutboxCleanerOrder *order)
{
	Oid			sequence = attach();

	/* It may have started with the default of an invalid setting that was corrected just now. */
	if (outbox_worker_reload_is_due())
		ProcessConfigFile(PGC_SIGHUP);
	if (!OidIsValid(sequence) || !become_the_one(order->on_demand) || outbox_give_way_is_due(MyDatabaseId))
		return;
	run(order, sequence);
	if (answer != NULL)
		answer->done = true;
}

void
OutboxCleanerMain(Datum main_arg)
{
	OutboxCleanerOrder order;

	pqsignal(SIGTERM, die);
	memcpy(&order, MyBgworkerEntry->bgw_extra, sizeof(order));
	outbox_worker_connect(DatumGetObjectId(main_arg), InvalidOid);
	OUTBOX_TEST_POINT("worker-connected");
	/* Its locks must not outlast a standby that doesn't answer; readers of what it takes away may be there. */
	SetConfigOption("synchronous_commit", "local", PGC_SUSET, PGC_S_OVERRIDE);
	outbox_standing_own_writes();
	answer = order.on_demand ? outbox_call_attach(order.answer) : NULL;
	PG_TRY();
	{
		work(&order);
	}
	PG_CATCH();
	{
		ErrorData  *error;

		MemoryContextSwitchTo(TopMemoryContext);
		error = CopyErrorData();
		if (answer != NULL)
			outbox_call_fail(answer, error->sqlerrcode, error->message, error->detail, error->hint);
		PG_RE_THROW();
	}
	PG_END_TRY();
	proc_exit(0);
}

BackgroundWorkerHandle *
outbox_cleaner_start(Oid dboid, const OutboxCleanerOrder *order)
{
	BackgroundWorker worker;
	BackgroundWorkerHandle *handle;

	outbox_worker_prepare(&worker, "OutboxCleanerMain", "outbox cleaner");
	worker.bgw_main_arg = ObjectIdGetDatum(dboid);
	memcpy(worker.bgw_extra, order, sizeof(*order));
	if (order->on_demand)
		return outbox_call_start(&worker);
	return outbox_pool_start(OUTBOX_WORKER_CLEANER, dboid, &worker, &handle) ? handle : NULL;
}

/* --------------------------------------------------------------------- SQL */

/* outbox.run_cleaner(before timestamptz): waits until a cleaner has removed what it can; returns what marks its rows in outbox.purges. */
Datum
outbox_run_cleaner(PG_FUNCTION_ARGS)
{
	OutboxCleanerOrder order = {.log = true, .on_demand = true, .before = PG_GETARG_TIMESTAMPTZ(0)};
	dsm_segment *segment;

	outbox_call_require("outbox.purge()");
	outbox_database_require_committed("outbox.purge()");
	outbox_standing_require();
	outbox_config_require(OUTBOX_WORK_REMOVE);
	if (!pg_strong_random(&order.run, sizeof(order.run)))
		ereport(ERROR,
				(errcode(ERRCODE_INTERNAL_ERROR),
				 errmsg("could not generate a random number")));
	segment = dsm_create(sizeof(OutboxAnswer), 0);
	memset(dsm_segment_address(segment), 0, sizeof(OutboxAnswer));
	order.answer = dsm_segment_handle(segment);
	outbox_call_wait("outbox.purge()", outbox_cleaner_start(MyDatabaseId, &order), OUTBOX_WORKER_CLEANER, dsm_segment_address(segment));
	outbox_call_require_done("outbox.purge()", dsm_segment_address(segment));
	dsm_detach(segment);
	PG_RETURN_INT64(order.run);
}
