/*
 * call.c
 *	  A function that has a background worker do its job, and waits for it.
 *
 * The worker's error becomes the caller's. The deadlock detector cannot see that
 * the caller waits for the worker; the worker's lock_timeout ends such a cycle.
 */
#include "runtime/call.h"

#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "storage/ipc.h"

#include "runtime/lock_waits.h"
#include "runtime/pool.h"

void
outbox_call_require(const char *function)
{
	outbox_shmem_require();
	/* The worker would start at the promotion. */
	PreventCommandDuringRecovery(function);
	if (!IsUnderPostmaster)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("%s needs a background worker, which single-user mode doesn't have", function)));
}

BackgroundWorkerHandle *
outbox_call_start(BackgroundWorker *worker)
{
	BackgroundWorkerHandle *handle;

	if (!outbox_pool_borrow(worker, &handle))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_RESOURCES),
				 errmsg("no background worker slot is free"),
				 errhint("Try again, or raise \"max_worker_processes\" and restart the server. See docs/failures.md, \"No background worker free\".")));
	return handle;
}

static OutboxWorkerKind awaited_kind;

/* A cleaner outlives the session that has asked for it. */
static void
end_worker(int code, Datum handle)
{
	if (!proc_exit_inprogress || awaited_kind != OUTBOX_WORKER_CLEANER)
		TerminateBackgroundWorker((BackgroundWorkerHandle *) DatumGetPointer(handle));
}

/* Waits for the worker's end, and ends it if the call is cancelled. */
void
outbox_call_wait(const char *function, BackgroundWorkerHandle *handle, OutboxWorkerKind kind, const OutboxAnswer *answer)
{
	awaited_kind = kind;
	PG_ENSURE_ERROR_CLEANUP(end_worker, PointerGetDatum(handle));
	{
		if (WaitForBackgroundWorkerShutdown(handle) == BGWH_POSTMASTER_DIED)
			proc_exit(1);
	}
	PG_END_ENSURE_ERROR_CLEANUP(end_worker, PointerGetDatum(handle));
	if (!answer->done && (answer->sqlstate == 0 || answer->sqlstate == ERRCODE_LOCK_NOT_AVAILABLE) && outbox_lock_waits_for_me(kind))
		ereport(ERROR,
				(errcode(ERRCODE_LOCK_NOT_AVAILABLE),
				 errmsg("%s needs a lock that this transaction holds", function),
				 errdetail("It works in a background worker, which would wait until the transaction ends."),
				 errhint("Call %s in a transaction of its own.", function)));
	if (answer->sqlstate == ERRCODE_LOCK_NOT_AVAILABLE)
		ereport(ERROR,
				(errcode(ERRCODE_LOCK_NOT_AVAILABLE),
				 errmsg("%s needs a lock that another transaction holds", function),
				 errdetail("Its background worker waits only for a second, whatever \"lock_timeout\" is."),
				 errhint("Call %s again when that transaction has ended. outbox.health() names the lock.", function)));
}

void
outbox_call_require_done(const char *function, const OutboxAnswer *answer)
{
	if (answer->sqlstate != 0)
		ereport(ERROR,
				(errcode(answer->sqlstate),
				 errmsg("%s", answer->message),
				 answer->detail[0] != '\0' ? errdetail("%s", answer->detail) : 0,
				 answer->hint[0] != '\0' ? errhint("%s", answer->hint) : 0));
	if (!answer->done)
		ereport(ERROR,
				(errcode(ERRCODE_OPERATOR_INTERVENTION),
				 errmsg("the worker of %s ended before it was done", function),
				 errdetail("Its finished work is not rolled back."),
				 errhint("Call %s again.", function)));
}

/* Ends the worker if the caller has gone already. */
void *
outbox_call_attach(dsm_handle handle)
{
	dsm_segment *segment = dsm_attach(handle);

	if (segment == NULL)
		proc_exit(0);
	dsm_pin_mapping(segment);
	return dsm_segment_address(segment);
}

static void
copy_text(char *to, int size, const char *text)
{
	if (text != NULL)
		strlcpy(to, text, pg_mbcliplen(text, strlen(text), size - 1) + 1);
}

/* Only the first error counts. */
void
outbox_call_fail(OutboxAnswer *answer, int sqlstate, const char *message, const char *detail, const char *hint)
{
	if (answer->sqlstate != 0)
		return;
	copy_text(answer->message, sizeof(answer->message), message);
	copy_text(answer->detail, sizeof(answer->detail), detail);
	copy_text(answer->hint, sizeof(answer->hint), hint);
	answer->sqlstate = sqlstate;
}
