/*
 * inbox.c
 *	  What the library does for the inbox, which is SQL otherwise: notes the
 *	  clock by which it is written, and sweeps it.
 *
 * A sweep goes through the table's pages from the first to the last, so many in
 * a transaction, and deletes what is old. No index is kept for that; what it
 * costs to read all pages now and then is less than what each event would pay.
 * It may be stopped anywhere, and the next one begins anew.
 */
#include "retention/inbox.h"

#include "catalog/pg_type.h"
#include "fmgr.h"
#include "utils/wait_event.h"

#include "log/citus.h"
#include "log/clock_record.h"
#include "log/database.h"
#include "runtime/wishes.h"
#include "runtime/worker.h"

PG_FUNCTION_INFO_V1(outbox_note_inbox);

/* A step of a sweep; with some ten thousand rows to delete it takes a fraction of a second. */
#define SWEEP_PAGES 256
/* The machine is also for others. */
#define SWEEP_PAUSE_MS 10

/* outbox.note_inbox(now boolean) */
Datum
outbox_note_inbox(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database;

	outbox_citus_before_write();
	if (outbox_shared == NULL)
		PG_RETURN_VOID();
	database = outbox_database_attach(outbox_database_catalog(false));
	outbox_clock_record(database);
	if (PG_GETARG_BOOL(0))
		outbox_wish(OUTBOX_WISH_SWEEP);
	PG_RETURN_VOID();
}

int64
outbox_inbox_sweep(const OutboxRetention *retention)
{
	int64		pages;
	int64		again;

	if (!outbox_retire_begin(retention))
		return 0;
	outbox_spi_execute("SELECT pages, again_after FROM outbox.inbox_sweep_plan()", 0, NULL, NULL, NULL, true, 1);
	pages = DatumGetInt64(outbox_spi_value(0, 1));
	again = DatumGetInt32(outbox_spi_value(0, 2));
	outbox_retire_commit();

	for (int64 page = 0; page < pages && outbox_retire_begin(retention); page += SWEEP_PAGES)
	{
		Oid			types[] = {INT8OID, INT4OID};
		Datum		values[] = {Int64GetDatum(page), Int32GetDatum(SWEEP_PAGES)};

		outbox_spi_run("SELECT outbox.inbox_sweep($1, $2)", 2, types, values);
		outbox_retire_commit();
		outbox_worker_pause(SWEEP_PAUSE_MS, PG_WAIT_EXTENSION);
	}
	return again * USECS_PER_SEC;
}
